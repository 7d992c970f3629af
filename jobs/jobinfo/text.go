package jobinfo

import (
	"strconv"
	"strings"
	"unicode/utf16"
	"unicode/utf8"
)

type byteSet [256]bool

const (
	alphanumerics = "0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz"
	plainASCII    = alphanumerics + " !#$%&'()*+,-./:;<=>?@[]^_`{|}~"
)

var (
	digits       = newByteSet("0123456789")
	hexDigits    = newByteSet("0123456789ABCDEFabcdef")
	wordBytes    = newByteSet(alphanumerics + "_")
	nestingBytes = newByteSet(`"'()[]{}`)
)

// The ASCII characters that need no escape, for each quoteStyle.
var (
	unquotedBytes     = newByteSet(plainASCII + `"\`) // all printable ones
	doubleQuotedBytes = newByteSet(plainASCII)
	singleQuotedBytes = newByteSet(strings.ReplaceAll(plainASCII, "'", "") + `"\`)
)

func newByteSet(members string) *byteSet {
	var set byteSet
	for _, member := range []byte(members) {
		set[member] = true
	}
	return &set
}

// prefixLen returns how many bytes at the start of text are in the set.
func (s *byteSet) prefixLen(text string) int {
	for i := range len(text) {
		if !s[text[i]] {
			return i
		}
	}
	return len(text)
}

// index returns the offset of the first byte of text that is in the set, or len(text).
func (s *byteSet) index(text string) int {
	for i := range len(text) {
		if s[text[i]] {
			return i
		}
	}
	return len(text)
}

// closingQuote returns the offset of the first quote that is not escaped, or len(text).
func closingQuote(text string, quote byte) int { return closingNestedQuote(text, quote, 0) }

// closingNestedQuote returns the length of a string's contents, or len(text) if it is not closed. text starts after the
// opening quote. backslashes is how many precede the string's own quotes: 0 for "a", 1 for \"a\" inside another string,
// then 3, 7 and so on.
func closingNestedQuote(text string, quote byte, backslashes int) int {
	for i := 0; ; i++ {
		distance := strings.IndexByte(text[i:], quote)
		if distance < 0 {
			return len(text)
		}
		i += distance

		found := 0 // backslashes directly before this quote
		for found < i && text[i-found-1] == '\\' {
			found++
		}

		// A literal backslash in the contents takes 2*(backslashes+1) of them, a power of two. Keep only the remainder.
		// With backslashes = 1, finding 5 leaves 1, the closing quote, whereas 3 is a quote within the contents.
		found &= 2*backslashes + 1
		if found <= backslashes {
			return i - found
		}
	}
}

// closingBracket returns the offset of the first closing bracket that has no opening one and is not in a string, or len(text).
func closingBracket(text string) int {
	depth := 0
	for i := 0; i < len(text); i++ {
		char := text[i]
		if !nestingBytes[char] {
			continue
		}

		switch char {
		case '"', '\'':
			i = endOfString(text, i)
		case '(', '[', '{':
			depth++
		case ')', ']', '}':
			if depth == 0 {
				return i
			}
			depth--
		}
	}

	return len(text)
}

// endOfString returns the offset of the quote that closes the one at text[opening], or at least len(text) if there is
// none. In a string that is nested in another, as in "[\"a\"]", both quotes follow the same number of backslashes.
func endOfString(text string, opening int) int {
	backslashes := opening - len(strings.TrimRight(text[:opening], `\`))
	contentStart := opening + 1
	contentLen := closingNestedQuote(text[contentStart:], text[opening], backslashes)
	return contentStart + contentLen + backslashes
}

// shorten cuts text to at most limit bytes without splitting a character, and adds an ellipsis if it has cut anything.
func shorten(text string, limit int) string {
	if len(text) <= limit {
		return text
	}

	for limit > 0 && !utf8.RuneStart(text[limit]) {
		limit--
	}
	return text[:limit] + ellipsis
}

// unescape decodes \uXXXX, \', \" and \/. Several backslashes count as one, because each level of quoting doubles them.
func unescape(text string) string {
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

		text = strings.TrimLeft(after, `\`)
		if r, size := unicodeEscape(text); size > 0 {
			out.WriteRune(r)
			text = text[size:]
			continue
		}

		escapesNext := text != "" && strings.IndexByte(`'"/`, text[0]) >= 0
		if !escapesNext {
			out.WriteByte('\\')
		}
	}
}

// unicodeEscape decodes the uXXXX, or the surrogate pair, that follows a backslash. If there is none, size is 0.
func unicodeEscape(text string) (r rune, size int) {
	r, size = parseCodeUnit(text)
	if !utf16.IsSurrogate(r) {
		return r, size
	}

	// The low surrogate may follow several backslashes, because each level of quoting doubles them.
	rest := strings.TrimLeft(text[size:], `\`)
	low, lowSize := parseCodeUnit(rest)
	r = utf16.DecodeRune(r, low)
	if r == utf8.RuneError {
		return 0, 0
	}

	lowStart := len(text) - len(rest)
	return r, lowStart + lowSize
}

// parseCodeUnit parses the UTF-16 escape, such as u00e9, with which text starts. It returns 0, 0 if there is none.
func parseCodeUnit(text string) (r rune, size int) {
	size = len("uXXXX")
	if len(text) < size || text[0] != 'u' {
		return 0, 0
	}

	hex := text[1:size]
	if hexDigits.prefixLen(hex) < len(hex) {
		return 0, 0
	}

	unit, _ := strconv.ParseUint(hex, 16, 16) // cannot fail for four hex digits
	return rune(unit), size
}
