package jobinfo

import "strings"

// A match row is how a listing displays a Result: its Field and Excerpt, as in "order.total_cents: 4999". A body does
// not contain that text, so a search also compares it with the path and the whole value of each field.
const rowSeparator = ": "

// MayBeRow reports whether the text has the form of a match row, with any separator.
func (s Search) MayBeRow() bool { return s.row != nil || s.isRow() }

// isRow reports whether the text has the form in which a listing displays a match row.
func (s Search) isRow() bool { return !s.phraseOnly && strings.Contains(s.pattern, rowSeparator) }

// PhraseOnly returns a search that never takes its text for a match row. Release 1.6 never did, and 2.0 only with ": ".
func (s Search) PhraseOnly() Search {
	s.phraseOnly = true
	return s.withRow()
}

// findRow returns the field of a body for which a listing could display the search text as its match row.
func (s Search) findRow(body []byte) Result {
	if !s.isRow() {
		return Result{}
	}

	var root *node
	if job := parse(body); job != nil {
		root = &node{fields: append([]field{{name: idField, value: &node{text: job.id}}}, job.searchedFields()...)}
	} else if text := string(body); s.mayOccurIn(text) && !MayBeFramework(body) { // that could have masked arguments
		root = parseFields(text)
	}

	row := rowFinder{search: s}
	row.find(root, "."+s.pattern, 0)
	return row.result
}

// rowFinder follows the path with which a match row starts.
type rowFinder struct {
	search Search
	path   []string
	result Result
}

// find reports whether the row describes value or something inside it, and then sets r.result. rest is what follows
// the path of value in the row, such as ".total_cents: 4999" or ": 4999".
func (r *rowFinder) find(value *node, rest string, depth int) bool {
	if value == nil || value.visited || depth > 2*maxDepth { // references can form cycles and long chains
		return false
	}
	value.visited = true

	if r.findInText(value.text, rest) {
		return true
	}

	for member := range value.allFields {
		name := shorten(member.name, maxName)
		if r.findInText(name, rest) || r.findInField(name, member.value, rest, depth) {
			return true
		}
	}
	return r.find(value.searchOnly, rest, depth+1)
}

// findInField continues in a field if the row names it next. An element of a list has no name, and always continues.
func (r *rowFinder) findInField(name string, value *node, rest string, depth int) bool {
	if name != "" {
		var named bool
		rest, named = strings.CutPrefix(rest, "."+r.search.normalize(printableName(name)))
		if !named {
			return false
		}
	}

	r.path = append(r.path, name)
	defer func() { r.path = r.path[:len(r.path)-1] }()
	return r.find(value, rest, depth+1)
}

// findInText reports whether the row's path ends before rest, and its excerpt is text.
func (r *rowFinder) findInText(text, rest string) bool {
	excerpt, pathEnded := strings.CutPrefix(rest, rowSeparator)
	if !pathEnded || text == "" {
		return false
	}

	found := r.search.findExcerpt(excerpt, unescape(decodeField(text)))
	if found.ok() {
		r.result = Result{Matched: true, Field: fieldPath(r.path), Excerpt: found.excerpt()}
	}
	return found.ok()
}

// findExcerpt returns where the excerpt of a match row lies in a field's text. It must be all of the text, except on a
// side where it has an ellipsis.
func (s Search) findExcerpt(excerpt, text string) occurrence {
	text = strings.TrimSpace(strings.Map(PreviewRune, text))
	compared := text
	if s.ignoreCase {
		compared = strings.ToLower(text)
	}

	excerpt, cutAtStart := strings.CutPrefix(excerpt, ellipsis)
	excerpt = strings.TrimSpace(excerpt)

	start := 0
	switch {
	case excerpt == "":
		return occurrence{}
	case cutAtStart && s.mayEndInsideWord:
		start = NewSearch(excerpt+ellipsis).index(compared, isBoundary)
	case cutAtStart:
		start = len(compared) - len(excerpt)
	}

	if start < 0 || !strings.HasPrefix(compared[start:], excerpt) || !isBoundary(compared, start, s.hasMailAddress) {
		return occurrence{}
	}
	if !s.mayEndInsideWord && start+len(excerpt) < len(compared) {
		return occurrence{}
	}

	start = originalByteLen(text, compared[:start])
	return occurrence{line: text, start: start, end: start + originalByteLen(text[start:], excerpt)}
}
