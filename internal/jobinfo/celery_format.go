package jobinfo

import (
	"regexp"
	"strings"
)

// markPythonSyntax has a lineWriter write n, which may be nil, in the syntax of Celery's headers. Text that is copied from the listing of a short
// task, such as 'id': 7, then also finds the tasks whose values come from their bodies.
func markPythonSyntax(n *node) *node {
	if n != nil {
		n.fromPython = true
	}
	return n
}

var pythonLiterals = map[string]string{"null": "None", "true": "True", "false": "False"}

// pythonValue converts a JSON value of a Celery task to the form in which Python prints it, such as None for null, or
// Decimal('1.5') for an encoded decimal. It handles constants, decimals and UUIDs, and returns any other n unchanged.
func pythonValue(n *node) *node {
	if n.is(kindLiteral) && pythonLiterals[n.text] != "" {
		return &node{kind: kindLiteral, text: pythonLiterals[n.text]}
	}

	// kombu, Celery's messaging library, encodes such types as {"__type__": …, "__value__": …}.
	if !n.is(kindObject) || len(n.fields) != 2 || n.truncated {
		return n
	}

	class := n.get("__type__").str()
	value := n.get("__value__")
	hex := value.get("hex").str()
	switch {
	case class == "decimal" && value != nil:
		return &node{kind: kindInstance, text: "Decimal", fields: []field{{value: value}}}
	case class == "uuid" && len(hex) == 32:
		dashed := strings.Join([]string{hex[:8], hex[8:12], hex[12:16], hex[16:20], hex[20:]}, "-")
		uuid := &node{kind: kindString, text: dashed}
		undashed := &node{kind: kindLiteral, text: hex} // not displayed, but a search finds it too
		return &node{kind: kindInstance, text: "UUID", fields: []field{{value: uuid}}, searchOnly: undashed}
	}
	return n
}

// findInCeleryHeaders searches the shortened argsrepr and kwargsrepr headers, such as "(datetime.date(2026, 5, 1),
// 12...", of a task that is listed with its body's values instead. Only headers have Python's syntax for tuples, dates
// and numeric keys. A query without such syntax is skipped, or 5 would match every date in May.
func (s Search) findInCeleryHeaders(c *parsedJob) occurrence {
	if len(c.replacedHeaders) == 0 || !strings.ContainsAny(s.query, "():") {
		return occurrence{}
	}

	headers := truncatedWordPattern.ReplaceAllString(strings.Join(c.replacedHeaders, "\n"), "...")
	if s.queryLooksEncoded { // the query may have escapes such as \n, so escape the headers too
		l := lineWriter{limit: maxOutput}
		l.writeUnquoted(headers)
		return s.findInDisplayedText(l.String())
	}
	return s.findInDecoded(headers)
}

// truncatedWordPattern matches a value that Celery may have cut short, such as 12... for 1234.
var truncatedWordPattern = regexp.MustCompile(`[^\s'(\[{]+\.\.\.`)

// neutralSyntax matches what the listings of other frameworks write differently from Python. Release 1.5 listed the values of a
// Celery body that way too, so scripts may search for id: 7 rather than 'id': 7.
var neutralSyntax = regexp.MustCompile(`(?i)"|[^']:|\{[^']|, \pL|\b(null|true|false)\b`)

// findInNeutralSyntax searches a Celery task, with the values of its body in neutralSyntax.
func (s Search) findInNeutralSyntax(body []byte) occurrence {
	found := s.findInDecoded(parse(body).fullText(len(body), &lineWriter{neverPython: true, decoded: true}))
	if !found.ok() && s.queryLooksEncoded {
		return s.findInDisplayedText(parse(body).fullText(len(body), &lineWriter{neverPython: true}))
	}
	return found
}

// neutralLiterals rewrites Python's constants where they end an element.
var neutralLiterals = func() *strings.Replacer {
	var pairs []string
	for neutral, python := range pythonLiterals {
		for _, end := range []string{",", "]", "}", ")"} {
			pairs = append(pairs, python+end, neutral+end)
		}
	}
	return strings.NewReplacer(pairs...)
}()

// inNeutralSyntax rewrites the job log's {'to': 'ann', 'cc': None} as {to: "ann", cc: null}.
func inNeutralSyntax(arguments string) string {
	var b strings.Builder
	rest := arguments
	for {
		before, after, found := strings.Cut(rest, "'")
		b.WriteString(neutralLiterals.Replace(before))
		if !found {
			return b.String()
		}

		end := closingQuote(after, '\'')
		quoted := after[:end]
		rest = strings.TrimPrefix(after[end:], "'")
		isKey := strings.HasPrefix(rest, ":")
		if isKey {
			b.WriteString(quoted)
		} else {
			b.WriteString(`"` + quoted + `"`)
		}
	}
}
