package jobinfo

import "strings"

// maxEncodings is how many levels of JSON or serialized PHP inside a string are decoded.
const maxEncodings = 4

// decoder copies a text without the encoding of any JSON or serialized PHP in it. It builds no tree and accepts any input, so it
// also reads a large body, JSON after a prefix, and the shortened and masked text of the job log.
type decoder struct {
	out         *strings.Builder
	stringDepth int // of strings around the text that is being read

	// Outside of JSON, a backslash after a quote is ambiguous: compare 'C:\new' and 'Hello\nAnn'.
	ambiguous     bool // the text has such a backslash
	assumeEscapes bool // read it as the start of an escape
}

// mayBeEncoded reports whether a decoder could change the text.
func mayBeEncoded(text string) bool {
	if strings.Contains(text, `\`) || startsPHP(text) {
		return true
	}

	// Serialized PHP, such as a:1:{…}, may also start later. The search for a single byte rules out most texts faster.
	return strings.Contains(text, "{") && strings.Contains(text, ":{")
}

// decodeValue writes text to d.out with any JSON or serialized PHP in it decoded. text is a body, or the contents of a
// string.
func (d *decoder) decodeValue(text string) {
	switch {
	case d.stringDepth > maxEncodings || !mayBeEncoded(text):
		d.out.WriteString(text)
	case startsPHP(text):
		const escaped = false
		afterPHP := d.decodePHP(text)
		d.decodeText(afterPHP, escaped)
	default:
		escaped := isOneQuotedString(text)
		d.decodeText(text, escaped)
	}
}

// isOneQuotedString reports whether the non-empty text is one double-quoted string, apart from trailing space.
func isOneQuotedString(text string) bool {
	if text[0] != '"' {
		return false
	}

	contentLen := closingQuote(text[1:], '"')
	trimmedLen := len(strings.TrimSpace(text))
	return contentLen == trimmedLen-len(`""`)
}

// decodeNested writes the contents of a string to d.out, decoding any JSON or serialized PHP in them.
func (d *decoder) decodeNested(text string) {
	d.stringDepth++
	d.decodeValue(text)
	d.stringDepth--
}

var syntaxBytes = newByteSet(`"'\[]{}aOC`)

// decodeText copies text to d.out, and decodes any JSON strings and serialized PHP in it, so that a search sees values
// rather than their encoding. For example, `got {"a":"caf\u00e9"}` becomes `got {"a":"café"}`. escaped means that
// text is known to quote its strings with backslash escapes, even outside of JSON.
func (d *decoder) decodeText(text string, escaped bool) {
	// The meaning of a quote or a backslash depends on the quotes and JSON brackets before it, which syntax tracks.
	syntax := newTextSyntax(escaped)
	alreadyUnescaped := d.stringDepth > 0 // text comes from inside an enclosing string

	for {
		// Copy up to the next byte that may belong to an encoding.
		plainLen := syntaxBytes.index(text)
		d.out.WriteString(text[:plainLen])
		text = text[plainLen:]
		if text == "" {
			return
		}

		char := text[0]
		switch {
		case char == '"' && syntax.stringsHaveEscapes(): // inside JSON, or in an escaped text
			text = d.decodeQuoted(text[1:])
		case char == '\\' && syntax.backslashMayEscape && !alreadyUnescaped: // after a quote, or in an escaped text
			// Outside of JSON, a backslash may be literal, as in 'C:\new', or an escape, as in 'Hello\nAnn'.
			text = d.decodeAmbiguousBackslash(text[1:])
		case isPHPContainerTag(char) && startsPHP(text):
			text = d.decodePHP(text)
		default:
			syntax.noteQuoteOrBracket(text)
			d.out.WriteByte(char)
			text = text[1:]
		}
	}
}

// decodeAmbiguousBackslash copies or decodes the backslash before text, which may or may not start an escape, and
// returns the remaining text. It sets d.ambiguous, so that the search can try both readings.
func (d *decoder) decodeAmbiguousBackslash(text string) (rest string) {
	d.ambiguous = true
	if d.assumeEscapes {
		return writeEscape(d.out, text)
	}

	d.out.WriteByte('\\')
	return text
}

// textSyntax is what decodeText has learned from the quotes and brackets so far.
type textSyntax struct {
	jsonDepth               int  // open JSON lists and objects
	doubleQuotesHaveEscapes bool // double-quoted strings have escapes even outside of JSON
	backslashMayEscape      bool // a quote has occurred outside of JSON
}

// newTextSyntax returns the state at the start of a text. In an escaped text, any backslash may start an escape, even
// before the first quote.
func newTextSyntax(escaped bool) textSyntax {
	return textSyntax{doubleQuotesHaveEscapes: escaped, backslashMayEscape: escaped}
}

// stringsHaveEscapes reports whether a double-quoted string that starts here has backslash escapes.
func (s *textSyntax) stringsHaveEscapes() bool { return s.doubleQuotesHaveEscapes || s.jsonDepth > 0 }

// noteQuoteOrBracket records the quote or bracket with which text starts, if any.
func (s *textSyntax) noteQuoteOrBracket(text string) {
	switch text[0] {
	case '"', '\'':
		// This quote is not JSON's, so the escaping rules are unknown from here on: a backslash may start an escape,
		// but need not. Celery's strings, for example, do not escape their backslashes.
		s.backslashMayEscape = true
		s.doubleQuotesHaveEscapes = false
	case '[', '{':
		if s.jsonDepth > 0 || startsJSON(text) {
			s.jsonDepth++
		}
	case ']', '}':
		s.jsonDepth = max(0, s.jsonDepth-1)
	}
}

// startsJSON reports whether the bracket with which text starts is followed by what JSON allows there.
func startsJSON(text string) bool {
	content := strings.TrimLeft(text[1:], " \t\r\n")
	if text[0] == '{' {
		return strings.HasPrefix(content, `"`) // an object starts with a key
	}

	// A list starts with a literal such as 7 or null, a string, or another container.
	if size := literalBytes.prefixLen(content); size > 0 {
		return isJSONLiteral(content[:size])
	}
	return content != "" && strings.IndexByte(`"[{`, content[0]) >= 0
}

// decodeQuoted decodes a string, writes it to d.out in quotes, and returns the text after it. text starts just past the
// opening quote. JSON or serialized PHP inside the string is decoded too.
func (d *decoder) decodeQuoted(text string) (rest string) {
	end := closingQuote(text, '"')
	content := decodeEscapes(text[:end])

	d.out.WriteByte('"')
	d.decodeNested(content)
	if end == len(text) { // the closing quote is missing
		return ""
	}

	d.out.WriteByte('"')
	return text[end+1:]
}

// decodeEscapes replaces the backslash escapes in text with their characters. Unlike unescape, it decodes exactly one
// level: `\\n` becomes `\n`, not a line break.
func decodeEscapes(text string) string {
	if !strings.Contains(text, `\`) {
		return text
	}

	var out strings.Builder
	out.Grow(len(text))
	for {
		before, after, found := strings.Cut(text, `\`)
		out.WriteString(before)
		if !found {
			return out.String()
		}

		text = writeEscape(&out, after)
	}
}

// writeEscape decodes one backslash escape, writes its character to out, and returns the text after it. text starts
// after the backslash, as in `n…` or `u00e9…`. It knows the escapes of JSON and of job listings. One such as `x00`,
// which stands for an invisible character, becomes a placeholder.
func writeEscape(out *strings.Builder, text string) (rest string) {
	if char, size := unicodeEscape(text); size > 0 {
		out.WriteRune(char)
		return text[size:]
	}

	if text == "" {
		out.WriteByte('\\')
		return ""
	}

	// Each letter stands for the character at the same index.
	const letters = `"\/'nrtbfav`
	const characters = "\"\\/'\n\r\t\b\f\a\v"
	if i := strings.IndexByte(letters, text[0]); i >= 0 {
		out.WriteByte(characters[i])
		return text[1:]
	}

	// A hexadecimal escape stands for an invisible character, or a part of one.
	for _, shape := range []string{"xXX", "uXXXX", "UXXXXXXXX"} {
		digitCount := len(shape) - 1
		if text[0] == shape[0] && hexDigits.prefixLen(text[1:]) >= digitCount {
			out.WriteRune(unprintable)
			return text[len(shape):]
		}
	}

	// The backslash starts no escape.
	out.WriteByte('\\')
	return text
}
