package jobinfo

import (
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"

	"qserver/internal/apitypes"
)

const ellipsis = "…"

// format converts the job to the printable form that the API lists. It limits the number of arguments, the length of
// each and their total length, and sets Truncated if anything is left out.
func (c *parsedJob) format() *apitypes.Job {
	job := &apitypes.Job{
		Framework: c.framework,
		Class:     printableName(c.class),
		ID:        printableName(c.id),
		Arguments: make([]apitypes.Argument, 0, min(len(c.arguments), maxArguments)),
		Encrypted: c.encrypted,
		Truncated: c.truncated,
	}

	outputBytes := 0
	for i, argument := range c.arguments {
		if i == maxArguments || outputBytes >= maxOutput {
			job.Truncated = true
			break
		}

		name := printableName(argument.name)
		value, truncated := formatArgument(argument.value)
		if truncated {
			job.Truncated = true
		}

		job.Arguments = append(job.Arguments, apitypes.Argument{Name: name, Value: value})
		outputBytes += len(name) + len(value)
	}

	return job
}

// formatArgument renders an argument's value as one line of printable text, which it cuts off after maxValue bytes.
func formatArgument(value *node) (text string, truncated bool) {
	// A plain literal needs no formatting. It is cloned so that the result does not keep the parsed text alive.
	isCompleteLiteral := value.kind == kindLiteral && !value.truncated
	if isCompleteLiteral && isPlain(value.text, maxValue) {
		return strings.Clone(value.text), false
	}

	line := lineWriter{limit: maxValue}
	line.Grow(64)
	line.writeValue(value)
	return line.String(), line.full
}

// printableName returns a copy of name with unprintable characters escaped, shortened after maxName bytes.
func printableName(name string) string {
	if isPlain(name, maxName) {
		return strings.Clone(name)
	}

	line := lineWriter{limit: maxName}
	line.writeUnquoted(name)
	return line.String()
}

// isPlain reports whether text can be displayed as it is: it has at most limit bytes, all printable ASCII.
func isPlain(text string, limit int) bool {
	return len(text) <= limit && unquotedBytes.prefixLen(text) == len(text)
}

// lineWriter formats values as one line of printable text. It ends with an ellipsis after limit bytes, which also bounds the work
// for shared references.
type lineWriter struct {
	strings.Builder
	limit    int
	full     bool
	depth    int
	inPython bool // the current value is written in Python's syntax

	// For the job log:
	masker    *Masker
	detail    detail
	shortened bool // detail has left something out

	// For a search:
	neverPython           bool    // Celery's values are written like those of other frameworks
	wrotePython           bool    // neverPython would have made a difference
	decoded               bool    // texts are written without escapes, and without any encoding of their own
	skipRepeatsAfterBytes int     // if not 0, a shared value is not written again after this many bytes
	omitted               []field // what the abbreviations have left out
}

// writeValue appends a parsed value to the line, as in "text", [1, 2], User(7) or Point {x: 1}. The line is either for
// display, or the text in which a search looks for matches. n must not be nil.
func (l *lineWriter) writeValue(n *node) {
	// A value from a Celery task is written in Python's syntax, with all that it contains, unless that is turned off.
	startsPython := n.fromPython && !l.inPython && !l.neverPython
	if startsPython {
		l.wrotePython = true // stays set, so that a search knows to try the other syntax too
		l.inPython = true
		defer func() { l.inPython = false }()
	}
	if l.inPython {
		n = pythonValue(n) // such as None for null
	}

	// Serialized PHP can refer to one value many times. A search needs it only once, so a long line skips the repeats.
	forSearch := l.skipRepeatsAfterBytes > 0 // only a search sets it
	if forSearch {
		if n.visited && l.Len() > l.skipRepeatsAfterBytes {
			return
		}
		l.markVisited(n)
	}

	l.writeByKind(n)
}

// markVisited records that a search covers n. The first time, it also collects what n's short form leaves out.
func (l *lineWriter) markVisited(n *node) {
	if !n.visited && n.searchOnly != nil {
		l.omitted = append(l.omitted, field{value: n.searchOnly})
	}
	n.visited = true
}

// writeByKind writes n with the class, quotes or brackets that its kind calls for.
func (l *lineWriter) writeByKind(n *node) {
	switch n.kind {
	case kindLiteral:
		l.writeUnquoted(l.maskedText(n))
		l.closeValue(n, "") // adds an ellipsis if the value was cut off
	case kindString:
		l.writeQuoted(n)
	case kindList:
		l.writeContainer(n, "[", "]")
	case kindInstance:
		l.writeUnquoted(n.text)
		l.writeContainer(n, "(", ")")
	case kindObject:
		if n.text != "" {
			l.writeUnquoted(n.text)
			l.writePunctuation(" ")
		}
		l.writeContainer(n, "{", "}")
	}
}

// writeQuoted writes the string n in double quotes, or in single quotes if the current value has Python's syntax.
func (l *lineWriter) writeQuoted(n *node) {
	if l.inPython {
		l.writePunctuation("'")
		l.writeEscaped(l.maskedText(n), singleQuoted)
		l.closeValue(n, "'")
		return
	}

	l.writePunctuation(`"`)
	l.writeEscaped(l.maskedText(n), doubleQuoted)
	l.closeValue(n, `"`)
}

// writeKey writes the name of a field and its colon.
func (l *lineWriter) writeKey(name string) {
	if l.inPython {
		l.writeQuoted(&node{text: name})
	} else {
		l.writeUnquoted(l.maskedText(&node{text: name}))
	}
	l.writePunctuation(": ")
}

// maskedText returns the text of a literal or string, which is masked and shortened if the line is for the job log. A
// string longer than maxTextLen is cut to shortTextLen. A literal keeps maxTextLen bytes, because it can hold all of a
// Celery task's arguments.
func (l *lineWriter) maskedText(n *node) string {
	if l.masker == nil {
		return n.text
	}

	limit := l.detail.maxTextLen
	if len(n.text) > limit {
		l.shortened = true
		if n.kind == kindString {
			limit = shortTextLen
		}
	}

	return l.masker.Text(shorten(n.text, limit))
}

// writeContainer writes the fields of a list or object between brackets. If the container lies inside itself or is
// nested too deeply, an ellipsis replaces the fields.
func (l *lineWriter) writeContainer(n *node, opening, closing string) {
	l.writePunctuation(opening)
	if n.beingWritten || l.depth > 2*maxDepth { // references can form cycles and long chains
		l.writeUnquoted(ellipsis + closing)
		return
	}

	n.beingWritten = true
	l.depth++
	l.writeFields(n)
	l.depth--
	n.beingWritten = false

	l.closeValue(n, closing)
}

// writeArguments writes a job's arguments, separated by commas and without brackets, as in `7, name: "Ann"`.
func (l *lineWriter) writeArguments(arguments []field) {
	l.writeFields(&node{kind: kindList, fields: arguments})
}

// writeFields writes the contents of a list or object without its brackets, as in `1, 2` or `x: 1, y: 2`. If l has a
// masker, the line is for the job log, so it also replaces secrets and shortens long containers.
func (l *lineWriter) writeFields(container *node) {
	count := 0
	var previous *node
	for member := range container.allFields {
		if count > 0 {
			l.writePunctuation(", ")
		}
		if l.full {
			break
		}

		count++
		isNested := l.depth > 0 // container is not the job's own argument list
		tooLongForJobLog := l.masker != nil && isNested && count > l.detail.maxElements
		if tooLongForJobLog {
			l.shortened = true
			l.writeUnquoted(ellipsis)
			break
		}

		if container.kind == kindObject || member.name != "" {
			l.writeKey(member.name)
		}
		l.writeValue(l.maskedValue(container, member, previous)) // previous may label member as a secret, as "--password" does
		previous = member.value
	}
}

// maskedValue returns the value of a container's member, or its replacement if the job log must hide it. previous is
// the value of the member before it, or nil.
func (l *lineWriter) maskedValue(container *node, member field, previous *node) *node {
	if l.masker == nil {
		return member.value
	}

	// In a pair such as ["Authorization", "S"], the first element can mark the second as a secret. The job's own
	// arguments, at depth 0, are not a pair.
	isPair := l.depth > 0 && container.kind == kindList && len(container.fields) == 2
	if l.masker.mustMask(container, member) || l.masker.followsLabel(member, previous, isPair) {
		return l.masker.replacement(member)
	}
	return member.value
}

// writePunctuation appends text that needs no escapes, such as a bracket or comma, up to the line's limit.
func (l *lineWriter) writePunctuation(text string) {
	if l.full || l.Len()+len(text) > l.limit {
		l.writeUnquoted(text) // cuts the line off at the limit
		return
	}

	l.WriteString(text)
}

// closeValue writes the closing quote or bracket of n. If n is truncated, it ends the line with an ellipsis instead.
func (l *lineWriter) closeValue(n *node, closing string) {
	if n.truncated {
		l.endWithEllipsis()
	}
	l.writePunctuation(closing)
}

// endWithEllipsis appends an ellipsis and marks the line as full, so that further writes have no effect.
func (l *lineWriter) endWithEllipsis() {
	if !l.full {
		l.full = true
		l.WriteString(ellipsis)
	}
}

// writeUnquoted appends text that stands outside of quotes, where no visible character needs an escape.
func (l *lineWriter) writeUnquoted(text string) { l.writeEscaped(text, unquoted) }

// quoteStyle is how a text is quoted. Its value lists the visible characters that need an escape.
type quoteStyle string

const (
	unquoted     quoteStyle = ""
	doubleQuoted quoteStyle = `"\`
	singleQuoted quoteStyle = "'" // as in Celery's headers, which do not escape a backslash
)

// writeEscaped appends text up to the line's limit. It escapes invalid UTF-8, invisible characters and those that style
// lists. The caller writes the quotes.
//
// If l.decoded is set, the line is for a search. Then nothing is escaped, and JSON or serialized PHP in text is decoded.
func (l *lineWriter) writeEscaped(text string, style quoteStyle) {
	if l.decoded {
		l.writeDecoded(text)
		return
	}

	verbatim := style.verbatimBytes()
	for text != "" && !l.full {
		room := l.limit - l.Len()
		fitting := text[:min(len(text), room)]
		verbatimLen := verbatim.prefixLen(fitting)
		if verbatimLen > 0 {
			l.WriteString(text[:verbatimLen])
			text = text[verbatimLen:]
		} else {
			text = l.writeCharacter(text, style)
		}
	}
}

// escapes reports whether the visible character r needs an escape in this style.
func (s quoteStyle) escapes(r rune) bool { return strings.ContainsRune(string(s), r) }

// verbatimBytes returns the bytes that never need an escape in this style.
func (s quoteStyle) verbatimBytes() *byteSet {
	switch s {
	case doubleQuoted:
		return doubleQuotedBytes
	case singleQuoted:
		return singleQuotedBytes
	}
	return unquotedBytes
}

// writeCharacter writes the first character of text or its escape, and returns the text after it. If that does not fit
// whole, it ends the line instead.
func (l *lineWriter) writeCharacter(text string, style quoteStyle) (rest string) {
	r, size := utf8.DecodeRuneInString(text)
	char := text[:size]
	if r == '\'' && style == singleQuoted {
		char = `\'`
	} else if !utf8.ValidString(char) || isInvisible(r) || style.escapes(r) {
		escaped := strconv.AppendQuote(make([]byte, 0, 16), char)
		char = string(escaped[1 : len(escaped)-1]) // without the quotes
	}

	room := l.limit - l.Len()
	if len(char) > room {
		l.endWithEllipsis()
	} else {
		l.WriteString(char)
	}
	return text[size:]
}

// isInvisible reports whether r has no glyph, and does not join the glyphs around it either.
func isInvisible(r rune) bool { return !unicode.IsGraphic(r) && !unicode.Is(unicode.Join_Control, r) }

// writeDecoded appends text with any JSON or serialized PHP in it decoded, so that s:2:"hi"; becomes "hi";. If text may
// not fit, it ends the line instead.
func (l *lineWriter) writeDecoded(text string) {
	if l.full || l.Len()+len(text) > l.limit {
		l.endWithEllipsis()
		return
	}

	textDecoder := decoder{out: &l.Builder}
	textDecoder.decodeNested(text)
}
