package jobinfo

import (
	"slices"
	"strings"
	"unicode/utf8"
)

const (
	excerptContext = 24  // bytes on each side of a match
	maxExcerpt     = 200 // bytes
)

// Explain searches a body and reports the first match with its Field and Excerpt. It costs more than Check, so use it
// for the jobs that are displayed.
func (s Search) Explain(body []byte, flags uint32) Result {
	found, unread := s.findInBody(body, flags)
	if !found.ok() {
		return Result{Unread: unread} // whether a part of the body could not be searched
	}

	locator := explainer{search: s, excerpt: found.excerpt()} // a phrase that spans several values has no field
	locator.locateField(body)                                 // sets the path and narrows the excerpt if a single field matches

	names := slices.DeleteFunc(locator.path, func(name string) bool { return name == "" })
	fieldPath := printableName(strings.Join(names, "."))
	return Result{Matched: true, Field: fieldPath, Excerpt: locator.excerpt}
}

// explainer looks for the first name or value that matches alone. Its methods report whether they have found it.
type explainer struct {
	search  Search
	path    []string // the names of the fields around the current value
	excerpt string
}

// locateField finds out where in a message's body the search text occurs. It reports whether a single name or value
// matches, and records the names of the fields that lead to it in e.path.
func (e *explainer) locateField(body []byte) bool {
	job := parse(body)
	if job == nil { // not a known framework's job, but it may still have fields
		text := string(body)
		if startsPHP(text) {
			return e.findInValue(parsePHP(text))
		}

		root := parseJSON(text)
		return len(root.members()) > 0 && e.findInValue(root)
	}

	if e.search.isID(printableName(job.id)) {
		e.path = []string{"(id)"}
		return true
	}
	if e.findInField(field{name: "(class)", value: &node{text: job.class}}) {
		return true
	}
	if e.findInValue(&node{fields: job.arguments}) {
		return true
	}

	// Finally try the arguments that listings leave out, such as those of chained jobs.
	if job.undisplayedArguments == nil {
		return false
	}
	return e.findInValue(&node{fields: job.undisplayedArguments()})
}

// findInField reports whether the query occurs in a field's value. If so, the field's name stays in e.path.
func (e *explainer) findInField(member field) bool {
	e.path = append(e.path, shorten(member.name, maxName))
	if e.findInValue(member.value) {
		return true
	}

	e.path = e.path[:len(e.path)-1]
	return false
}

// findInValue reports whether the query occurs in value's text, its fields, or the values that its display leaves out.
// It visits each node only once.
func (e *explainer) findInValue(value *node) bool {
	tooDeep := len(e.path) > 2*maxDepth
	if value == nil || value.visited || tooDeep { // references can form cycles and long chains
		return false
	}
	value.visited = true

	if e.findInText(value.text) {
		return true
	}

	for member := range value.allFields {
		name := shorten(member.name, maxName)
		if e.findInText(name) || e.findInField(member) {
			return true
		}
	}

	return e.findInField(field{value: value.searchOnly})
}

// findInText reports whether the query occurs in text, once that is decoded. If so, it sets e.excerpt to the match.
func (e *explainer) findInText(text string) bool {
	if mayBeEncoded(text) {
		textDecoder := decoder{out: new(strings.Builder)}
		textDecoder.decodeNested(text)
		text = textDecoder.out.String()
	}

	found := e.search.findInDecoded(text)
	if found.ok() {
		e.excerpt = found.excerpt()
	}
	return found.ok()
}

// excerpt returns the occurrence with its surroundings. It starts at a word, so that a search for it finds the same job.
func (o occurrence) excerpt() string {
	start := max(0, o.start-excerptContext)
	for start < o.start && !canStartAnyMatch(o.line, start) {
		start++
	}

	end := o.end + excerptContext
	text := shorten(o.line[start:], min(end-start, maxExcerpt))
	if start > 0 {
		text = ellipsis + text
	}

	printable := strings.Map(PreviewRune, text)
	return strings.Clone(printable) // so that the excerpt does not keep the whole line alive
}

// canStartAnyMatch reports whether the offset i is a word boundary, whether or not the query is a mail address.
func canStartAnyMatch(line string, i int) bool {
	if !utf8.RuneStart(line[i]) {
		return false
	}

	const forAddress, forOtherText = true, false
	return isBoundary(line, i, forAddress) && isBoundary(line, i, forOtherText)
}
