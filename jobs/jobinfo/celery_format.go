package jobinfo

import (
	"regexp"
	"strings"
)

// markPythonSyntax marks value, which may be nil, to be displayed in the syntax of Celery's headers, and returns it.
// Text that is copied from the listing of a short task, such as 'id': 7, then also finds the tasks whose values come
// from their bodies.
func markPythonSyntax(value *node) *node {
	if value != nil {
		value.fromPython = true
	}
	return value
}

var pythonLiterals = map[string]string{"null": "None", "true": "True", "false": "False"}

// pythonValue converts a JSON value of a Celery task to the form in which Python prints it, such as None for null, or
// Decimal('1.5') for an encoded decimal. It handles constants, decimals and UUIDs, and returns other values unchanged.
func pythonValue(original *node) *node {
	if original.is(kindLiteral) && pythonLiterals[original.text] != "" {
		return &node{kind: kindLiteral, text: pythonLiterals[original.text]}
	}

	// kombu, Celery's messaging library, encodes such types as {"__type__": …, "__value__": …}.
	hasTwoFields := original.is(kindObject) && len(original.fields) == 2
	if !hasTwoFields || original.truncated {
		return original
	}

	class := original.get("__type__").str()
	value := original.get("__value__")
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
	return original
}

// findInCeleryHeaders searches the shortened argsrepr and kwargsrepr headers, such as "(datetime.date(2026, 5, 1),
// 12...", of a task that is listed with its body's values instead. Only headers have Python's syntax for tuples, dates
// and numeric keys. A query without such syntax is skipped, or 5 would match every date in May.
func (s Search) findInCeleryHeaders(job *parsedJob) occurrence {
	if len(job.replacedHeaders) == 0 || !strings.ContainsAny(s.query, "():") {
		return occurrence{}
	}

	headers := strings.Join(job.replacedHeaders, "\n")
	headers = truncatedWordPattern.ReplaceAllString(headers, "...") // so that 12 does not match what is left of 1234

	if s.queryLooksEncoded { // the query may have escapes such as \n, so escape the headers too
		escaped := lineWriter{limit: maxOutput}
		escaped.writeUnquoted(headers)
		return s.findInDisplayedText(escaped.String())
	}
	return s.findInDecoded(headers)
}

// truncatedWordPattern matches a value that Celery may have cut short, such as 12... for 1234.
var truncatedWordPattern = regexp.MustCompile(`[^\s'(\[{]+\.\.\.`)

// neutralSyntax matches what the listings of other frameworks write differently from Python. Release 1.5 listed the values of a
// Celery body that way too, so scripts may search for id: 7 rather than 'id': 7.
var neutralSyntax = compileOnUse(`(?i)"|[^']:|\{[^']|, \pL|\b(null|true|false)\b`)

// findInNeutralSyntax searches a Celery task with its values written as other frameworks' are, such as id: 7 instead of
// Python's 'id': 7.
func (s Search) findInNeutralSyntax(body []byte) occurrence {
	decodedText := parse(body).fullText(len(body), &lineWriter{neverPython: true, decoded: true})
	found := s.findInDecoded(decodedText)
	if found.ok() || !s.queryLooksEncoded {
		return found
	}

	// The query may have escapes such as \n, so also try the text as a listing displays it.
	displayedText := parse(body).fullText(len(body), &lineWriter{neverPython: true})
	return s.findInDisplayedText(displayedText)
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
	var out strings.Builder
	rest := arguments
	for {
		before, after, found := strings.Cut(rest, "'")
		out.WriteString(neutralLiterals.Replace(before))
		if !found {
			return out.String()
		}

		end := closingQuote(after, '\'')
		quoted := after[:end]
		rest = strings.TrimPrefix(after[end:], "'")

		isKey := strings.HasPrefix(rest, ":")
		if isKey {
			out.WriteString(quoted)
		} else {
			out.WriteString(`"` + quoted + `"`)
		}
	}
}
