package jobinfo

import (
	"strings"
	"unicode/utf8"
)

// Celery's saferepr shortens a representation at these limits.
const (
	maxReprLength = 1024 // characters
	maxReprDepth  = 3
)

// isAbbreviationOf reports whether repr is what Celery writes for value when that exceeds its limits. Any other
// difference may mean that a Celery hook has redacted repr, which leaves no other trace in the message.
func isAbbreviationOf(repr string, value *node) bool {
	// Compare only the first maxReprLength characters.
	matcher := reprMatcher{repr: repr}
	runeCount := 0
	for i := range repr {
		if runeCount == maxReprLength {
			matcher = reprMatcher{repr: repr[:i], long: true}
			break
		}
		runeCount++
	}

	matched := matcher.matchValue(value, 0)
	matchedUpToCut := matcher.atLimit() // the match may have failed, but only for lack of further text
	return (matched && matcher.shortened) || matchedUpToCut
}

// hidesValues reports whether the Celery header repr differs from the arguments, which may be nil, although it is not
// shortened with "...". Either a Celery hook has redacted it, or it has an object such as <Order object at 0x7f>.
func hidesValues(repr string, arguments *node) bool {
	if len(arguments.members()) == 0 || strings.Contains(repr, "...") {
		return false
	}

	matcher := reprMatcher{repr: repr}
	return !matcher.matchValue(arguments, 0)
}

// reprMatcher consumes a Python representation. Its methods return false at the first difference from a JSON value.
type reprMatcher struct {
	repr      string
	offset    int
	long      bool // repr is only the first maxReprLength characters
	shortened bool // a long string or a deep container was left out
}

// atLimit reports whether the matcher has consumed all of a representation that was cut at maxReprLength.
func (m *reprMatcher) atLimit() bool { return m.long && m.offset == len(m.repr) }

// consume advances past the longest prefix of text that comes next, and reports whether that was all of text.
func (m *reprMatcher) consume(text string) bool {
	for i := range len(text) {
		if m.offset == len(m.repr) || m.repr[m.offset] != text[i] {
			return false
		}
		m.offset++
	}
	return true
}

// matchValue reports whether the Python text in m continues with a JSON value, and consumes it. depth is how deeply the
// value is nested. For a container, the text decides which brackets to expect, since JSON has no tuples.
func (m *reprMatcher) matchValue(value *node, depth int) bool {
	switch {
	case value.kind == kindLiteral:
		if constant, ok := pythonLiterals[value.text]; ok { // such as None for null
			return m.consume(constant)
		}
		return m.consume(value.text)
	case value.kind == kindString:
		return m.matchString(value.text)
	case value.get("__type__") != nil: // kombu's JSON for a date, UUID or Decimal
		return m.matchConstructor()
	case m.consume("{"): // a dict
		return m.matchElements(value, depth) && m.consume("}")
	case m.consume("["): // a list
		return m.matchElements(value, depth) && m.consume("]")
	}

	// Otherwise it must be a tuple, such as (1, 2) or (1,).
	if !m.consume("(") || !m.matchElements(value, depth) {
		return false
	}
	return m.consume(")") || m.consume(",)")
}

// matchElements reports whether the Python text in m continues with the elements of a list or object, such as `1, 2` or
// `'a': 1`, and consumes them. depth is how deeply the container is nested. At maxReprDepth, Celery writes "..."
// instead.
func (m *reprMatcher) matchElements(container *node, depth int) bool {
	if depth == maxReprDepth {
		m.shortened = true
		return m.consume("...")
	}

	separator := ""
	for element := range container.allFields {
		if !m.consume(separator) {
			return false
		}
		if container.kind == kindObject && !m.matchKey(element.name) {
			return false
		}
		if !m.matchValue(element.value, depth+1) {
			return false
		}

		separator = ", "
	}
	return true
}

// matchKey consumes a dictionary key and its colon, and reports whether they matched. The key may be an unquoted
// number, which JSON has turned into a string.
func (m *reprMatcher) matchKey(name string) bool {
	keyMatches := m.matchString(name) || m.consume(name)
	return keyMatches && m.consume(": ")
}

// matchString reports whether m continues with text in quotes, either whole or cut short as in 'Dear...', and consumes
// it. Celery cuts a long string at the last space before the limit, which can be near its start.
func (m *reprMatcher) matchString(text string) bool {
	isLong := m.offset+len(text) >= maxReprLength
	if !m.consume("'") {
		return false
	}

	const maxReprBytes = utf8.UTFMax * maxReprLength
	escaped := strings.ReplaceAll(shorten(text, maxReprBytes), "'", `\'`)
	if m.consume(escaped) {
		return m.consume("'")
	}

	// The failed consume has still advanced past the common prefix, so the ellipsis must come next.
	m.shortened = true
	return isLong && m.consume("...'")
}

// matchConstructor consumes a call such as datetime.date(2026, 5, 1), and reports whether one came next. It accepts any
// name and arguments.
func (m *reprMatcher) matchConstructor() bool {
	m.offset += nameBytes.prefixLen(m.repr[m.offset:])
	if !m.consume("(") {
		return false
	}

	m.offset += closingBracket(m.repr[m.offset:])
	return m.consume(")")
}
