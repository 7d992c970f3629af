package jobinfo

import (
	"regexp"
	"slices"
	"strings"
	"unicode/utf8"
)

const (
	excerptContext = 24  // bytes on each side of a match
	maxExcerpt     = 200 // bytes
)

// The names under which a job's ID and class are reported.
const (
	idField    = "(id)"
	classField = "(class)"
)

// maxFields is how many matching fields of one body are reported.
const maxFields = 100

// Explain searches a body and reports the first match with its Field and Excerpt. It costs more than Check, so use it
// for the jobs that are displayed.
func (s Search) Explain(body []byte, flags uint32) Result {
	if s.row != nil {
		if result := s.row.Explain(body, flags); result.Matched {
			return result
		}
	}
	if row := s.findRow(body); row.Matched {
		return row
	}

	found, _, unread := s.findInBody(body, flags)
	if !found.ok() {
		return Result{Unread: unread} // whether a part of the body could not be searched
	}

	locator := explainer{search: s, excerpt: found.excerpt()} // a phrase that spans several values has no field
	locator.locateField(body)                                 // sets the path and narrows the excerpt if a single field matches
	return Result{Matched: true, Field: fieldPath(locator.path), Excerpt: locator.excerpt}
}

// Fields lists the fields in which a matching body has the text, each once. The name "" stands for a match outside of
// any named field.
func (s Search) Fields(body []byte) []string {
	if s.row != nil && s.row.Check(body, 0).Matched {
		return s.row.Fields(body)
	}
	if row := s.findRow(body); row.Matched {
		return []string{row.Field}
	}

	locator := explainer{search: s, listsAll: true}
	locator.locateField(body)
	if len(locator.fields) == 0 {
		return []string{""}
	}
	return locator.fields
}

// fieldPath joins the names of nested fields, as in "order.total_cents". The elements of lists have none.
func fieldPath(path []string) string {
	names := slices.DeleteFunc(slices.Clone(path), func(name string) bool { return name == "" })
	return printableName(strings.Join(names, "."))
}

// explainer looks for the first name or value that matches alone. Its methods report whether the search has ended.
type explainer struct {
	search  Search
	path    []string // the names of the fields around the current value
	excerpt string

	listsAll bool // it continues after a match, and collects fields
	fields   []string
	isCelery bool
}

// locateField finds out where in a message's body the search text occurs. It records the names of the fields that lead
// to the first matching name or value in e.path.
func (e *explainer) locateField(body []byte) {
	job := parse(body)
	if job == nil {
		e.findInValue(parseFields(string(body)))
		return
	}

	if e.search.isID(printableName(job.id)) {
		e.path = []string{idField}
		e.fields = e.path
		return
	}

	e.isCelery = job.framework == "Celery"
	e.findInValue(&node{fields: job.searchedFields()})
}

// parseFields parses a body that is no framework's job. It returns nil unless it is serialized PHP or a JSON container.
func parseFields(body string) *node {
	if startsPHP(body) {
		return parsePHP(body)
	}

	if root := parseJSON(body); len(root.members()) > 0 {
		return root
	}
	return nil
}

// searchedFields returns the class, the arguments, and then those that listings leave out, as of chained jobs.
func (c *parsedJob) searchedFields() []field {
	fields := append([]field{{name: classField, value: &node{text: c.class}}}, c.arguments...)
	if c.undisplayedArguments != nil {
		fields = append(fields, c.undisplayedArguments()...)
	}
	return fields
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
		isJobsText := name != classField
		if isJobsText && e.findInText(name) {
			return true
		}
		if e.findInField(member) {
			return true
		}
	}

	return e.findInField(field{value: value.searchOnly})
}

// findInText looks for the query in text, once that is decoded, and sets e.excerpt to a match.
func (e *explainer) findInText(text string) bool {
	found := e.search.findInDecoded(decodeField(text))
	if !found.ok() {
		return false
	}
	if !e.listsAll {
		e.excerpt = found.excerpt()
		return true
	}

	if name := e.fieldOf(found); !slices.Contains(e.fields, name) {
		e.fields = append(e.fields, name)
	}
	return len(e.fields) == maxFields
}

// pythonKey matches the key before a value in Python's syntax, as in {'order': 4999}.
var pythonKey = regexp.MustCompile(`'(\w+)': [\[(]?'?$`)

// fieldOf names the field of a match in the current value. All keyword arguments of a Celery task are usually one text,
// in which only the key before the match tells them apart.
func (e *explainer) fieldOf(found occurrence) string {
	if e.isCelery {
		before := found.line[max(0, found.start-maxName):found.start]
		if key := pythonKey.FindStringSubmatch(before); key != nil {
			return fieldPath(slices.Concat(e.path, key[1:]))
		}
	}
	return fieldPath(e.path)
}

// decodeField returns a field's name or value without the encoding of any JSON or serialized PHP in it.
func decodeField(text string) string {
	if !mayBeEncoded(text) {
		return text
	}

	textDecoder := decoder{out: new(strings.Builder)}
	textDecoder.decodeNested(text)
	return textDecoder.out.String()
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
