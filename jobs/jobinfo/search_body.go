package jobinfo

import (
	"strings"
	"unicode"
	"unicode/utf8"
)

// Result is what a search has found in one body. Its texts are short and printable, and share no memory with the body.
type Result struct {
	Matched bool
	Unread  bool   // nothing matched, but a part of the body could not be read
	Field   string // such as "order.total_cents", "(class)" or "(id)"; empty if the value has no name
	Excerpt string // the matching text, with some of its surroundings
}

// Check searches a whole body, whose message has the given client flags, in linear time. Of a framework's job it searches the ID,
// class and arguments, but not the envelope, whose options would match by chance. It leaves Field and Excerpt empty.
func (s Search) Check(body []byte, flags uint32) Result {
	found, searched, unread := s.findInBody(body, flags)
	matched := found.ok() || s.findRow(body).Matched
	if !matched && s.row != nil && (unread || s.mayHaveValue(searched)) {
		matched = s.row.Check(body, flags).Matched
	}
	return Result{Matched: matched, Unread: unread && !matched}
}

// findInBody returns the first occurrence of the search text in a message's body. For a framework's job, it searches
// the ID, class and arguments. flags are the message's memcached flags. If it finds nothing, unread reports whether a
// part of the body could not be searched, for example because it is encrypted, and searched is the text that it has read.
func (s Search) findInBody(body []byte, flags uint32) (found occurrence, searched string, unread bool) {
	parsed := parse(body)
	if parsed == nil {
		searched = string(body)
		found, unread = s.findInPlainBody(body, searched, flags)
		return found, searched, unread
	}
	if s.isID(printableName(parsed.id)) {
		return wholeLineOccurrence(parsed.id), "", false
	}

	classAndArguments := parsed.decodedText(len(body)) // the body's size bounds the text's
	found = s.findInDecoded(classAndArguments)
	unread = parsed.hasUnsearchableParts()
	if found.ok() {
		return found, classAndArguments, unread
	}

	// Applications write a kind's body themselves, so a search may quote it. The parser may also have left a part of it.
	if parsed.framework == kindFramework && (unread || strings.Contains(s.query, `"`)) {
		if found, _ := s.findInPlainBody(body, string(body), flags); found.ok() {
			return found, classAndArguments, false
		}
	}

	// The search text may be written as a listing displays a value, such as Hello\nAnn for two lines.
	return s.findInDisplayedForms(parsed, body), classAndArguments, unread
}

// hasUnsearchableParts reports whether the text that fullText has returned lacks some of the job's values.
func (c *parsedJob) hasUnsearchableParts() bool {
	// Celery truncates only the copy of the arguments in its headers, not the arguments in the body.
	lacksArguments := c.truncated && c.framework != "Celery"
	return c.hasUnreadValues || c.encrypted || lacksArguments
}

// findInDisplayedForms renders a job in each displayed form that could contain the search text, and searches that. It
// finds a text that is not among the job's decoded values because the user has copied it from a display.
func (s Search) findInDisplayedForms(parsed *parsedJob, body []byte) occurrence {
	// Only Celery's headers have Python's syntax for tuples and dates.
	if found := s.findInCeleryHeaders(parsed); found.ok() {
		return found
	}

	// The search text has escapes or serialized PHP, such as \n or i:18;, which listings display undecoded.
	if s.queryLooksEncoded {
		// The caller's rendering has marked the nodes as visited, so another could skip them. Use a fresh tree from
		// here on. Rendering it sets renderedAsPython again.
		parsed = parse(body)
		undecoded := parsed.undecodedText(len(body)) // the body's size limits the text's length
		if found := s.findInDisplayedText(undecoded); found.ok() {
			return found
		}
	}

	// A Celery task was searched in Python's syntax, {'cc': None}. Try the language-neutral one too, {cc: null}.
	if s.hasNeutralSyntax && parsed.renderedAsPython {
		if found := s.findInNeutralSyntax(body); found.ok() {
			return found
		}
	}

	// Listings shorten long arguments with an ellipsis. If the search text has one, try that short form.
	if strings.Contains(s.query, ellipsis) {
		job := parsed.format()
		return s.findInDisplayedText(job.Class + " " + Arguments(job))
	}
	return occurrence{}
}

// decodedText renders the whole job for a search, with its strings decoded. size is the length of the job's body.
func (c *parsedJob) decodedText(size int) string { return c.fullText(size, &lineWriter{decoded: true}) }

// undecodedText renders the whole job for a search, with its strings escaped as listings display them. size is the
// length of the job's body.
func (c *parsedJob) undecodedText(size int) string { return c.fullText(size, &lineWriter{}) }

// fullText renders the job as the text that a search reads: its class and unshortened arguments and, on further lines,
// the values that listings leave out. writer must be empty, and determines the syntax. size is the length of the job's
// body, from which the text's limit follows. It sets c.hasUnreadValues if any values are missing.
func (c *parsedJob) fullText(size int, writer *lineWriter) string {
	writer.limit = maxFullText(size)
	writer.skipRepeatsAfterBytes = 2 * maxOutput // bounds the text when many references share a value
	writer.Grow(min(size/2, maxOutput))

	writer.writeUnquoted(shorten(c.class, maxName))
	writer.writePunctuation(" ")
	writer.writeArguments(c.arguments)

	if c.undisplayedArguments != nil {
		writer.omitted = append(writer.omitted, c.undisplayedArguments()...)
	}
	writer.writeOmittedLines()

	c.hasUnreadValues = c.hasUnreadValues || writer.full // the text was cut off
	c.renderedAsPython = writer.wrotePython              // tells the search to try the non-Python syntax too
	return writer.String()
}

// writeOmittedLines empties l.omitted onto further lines. Writing those values can add new ones to it.
func (l *lineWriter) writeOmittedLines() {
	for len(l.omitted) > 0 {
		omitted := l.omitted
		l.omitted = nil

		l.writePunctuation("\n")
		l.writeArguments(omitted)
	}
}

// findInPlainBody searches a body in which no framework's job was recognized. unread means that the body could not be
// searched reliably, so it may contain the query even if nothing is found. text is body as a string.
func (s Search) findInPlainBody(body []byte, text string, flags uint32) (found occurrence, unread bool) {
	binary := isBinary(text, flags)

	switch {
	case s.isPreviewOf(text): // the query was pasted from this body's listing
		return wholeLineOccurrence(s.query), false
	case MayBeFramework(body): // its raw bytes could reveal masked arguments
		return occurrence{}, true
	case binary && isCompressed(text, flags) && !s.hasUnprintable: // what is legible in it are fragments of words
		return occurrence{}, true
	case binary && s.occursByChance(len(text)): // so short a query would match random bytes
		return occurrence{}, true
	}

	const isFormattedJob = false
	queryIsNonASCII := utf8.RuneCountInString(s.pattern) < len(s.pattern)
	otherCharset := queryIsNonASCII && !utf8.ValidString(text)
	return s.findInText(text, isFormattedJob), binary || otherCharset
}

// occursByChance reports whether the search text is so short that random bodies of size bytes contain it about once
// in 256 times, or more often. For a text of 3 bytes, that holds from 64 KiB on.
func (s Search) occursByChance(size int) bool {
	// A text of n bytes occurs once in 256^n random bytes, so test whether size >= 256^(n-1).
	const bitsPerByte = 8
	exponent := max(0, len(s.pattern)-1)
	return size>>(bitsPerByte*exponent) > 0
}

const (
	unprintable   = '·'
	previewLength = 240 // characters of a plain body that listings display
	minPreview    = 20  // and that remain in a narrow column
)

// PreviewRune returns how listings display a character of a plain body.
func PreviewRune(r rune) rune {
	if unicode.IsPrint(r) {
		return r
	}
	return unprintable
}

// isPreviewOf reports whether the query is the preview that a listing displays for a plain body, as when a user pastes
// it. A preview is the body's start, and can end inside a word or an escape.
func (s Search) isPreviewOf(body string) bool {
	if len(s.query) < minPreview {
		return false
	}

	indent := len(body) - len(strings.TrimLeft(body, " "))
	rest := body[indent:]
	for _, typed := range s.query {
		actual, size := utf8.DecodeRuneInString(rest)
		if size == 0 || PreviewRune(actual) != typed {
			return false
		}
		rest = rest[size:]
	}

	matchedWholeBody := rest == ""
	fillsPreview := indent+utf8.RuneCountInString(s.query) == previewLength
	return s.mayEndInsideWord || matchedWholeBody || fillsPreview
}
