package jobinfo

import (
	"strings"
	"unicode"
	"unicode/utf8"
)

// The shapes of words that contain punctuation. Their letters stand for digits: see placeholders.
const (
	decimalShape     = "d.d"
	timeShape        = "dd:dd:dd"
	dateShape        = "20dd-Md-Dd"
	lastCenturyShape = "19dd-Md-Dd"
	uuidShape        = "xxxxxxxx-xxxx-xxxx-xxxx-xxxxxxxxxxxx"
	uuidLength       = len(uuidShape)
)

type boundaryFunc func(line string, i int, address bool) bool

// isBoundary reports whether no word continues across the offset i. With address, each side of a mail address is one word.
func isBoundary(line string, i int, address bool) bool {
	before, _ := utf8.DecodeLastRuneInString(line[:i])
	after, _ := utf8.DecodeRuneInString(line[i:])
	if isWordRune(before) && isWordRune(after) {
		return false
	}

	return !isInnerPunctuation(line, i-1, address) && !isInnerPunctuation(line, i, address)
}

// isDisplayedBoundary reports whether the offset i is a word boundary in a line that still has its escapes. A word
// can also start after an escape for white space, as "lee" does in `\nlee`.
func isDisplayedBoundary(line string, i int, address bool) bool {
	if isBoundary(line, i, address) {
		return true
	}

	escapeStart := i - len(`\n`)
	return escapeStart >= 0 && isSpaceEscape(line[escapeStart:])
}

// isSpaceEscape reports whether text starts with one of the escapes \n, \r and \t.
func isSpaceEscape(text string) bool {
	startsWithEscape := len(text) >= 2 && text[0] == '\\'
	return startsWithEscape && strings.IndexByte("nrt", text[1]) >= 0
}

// isInnerPunctuation reports whether line[i] is punctuation inside a number, time, date, UUID or mail address, where it
// does not end a word. address means that the search text is a mail address.
func isInnerPunctuation(line string, i int, address bool) bool {
	if i < 1 || i+1 >= len(line) {
		return false
	}

	if address && strings.IndexByte("-.+'", line[i]) >= 0 {
		return insideMailAddress(line, i)
	}

	switch line[i] {
	case '.':
		return insideShape(line, i, decimalShape)
	case ':':
		return insideShape(line, i, timeShape)
	case '-':
		insideDate := insideShape(line, i, dateShape) || insideShape(line, i, lastCenturyShape)
		return insideDate || insideShape(line, i, uuidShape)
	}
	return false
}

// insideMailAddress reports whether the punctuation mark line[i] joins two words, as in ann.lee or o'brien.
func insideMailAddress(line string, i int) bool {
	before, _ := utf8.DecodeLastRuneInString(line[:i])
	after, _ := utf8.DecodeRuneInString(line[i+1:])

	// The quote in Python's b'text' or u'text' opens a string, and joins nothing.
	afterPrefixLetter := before == 'b' || before == 'u'
	if line[i] == '\'' && afterPrefixLetter {
		letterStandsAlone := i == 1 || !wordBytes[line[i-2]]
		if letterStandsAlone {
			return false
		}
	}

	return isWordRune(before) && isWordRune(after)
}

// insideShape reports whether the punctuation mark line[i] lies in a part of line that matches shape, a pattern such as
// "dd:dd:dd" in which d stands for a digit.
func insideShape(line string, i int, shape string) bool {
	for offset := range len(shape) {
		start := i - offset // where the shape starts if line[i] is its byte at offset
		if shape[offset] == line[i] && hasShape(line, start, shape) {
			return true
		}
	}
	return false
}

// placeholders are the letters of a shape. Its other bytes stand for themselves.
var placeholders = [256]*byteSet{'d': digits, 'x': hexDigits, 'M': newByteSet("01"), 'D': newByteSet("0123")}

// hasShape reports whether line matches shape at the offset start. In a shape such as "dd:dd:dd", a placeholder letter
// stands for a set of digits, and any other byte for itself.
func hasShape(line string, start int, shape string) bool {
	if start < 0 || start+len(shape) > len(line) {
		return false
	}

	for i := range len(shape) {
		char := line[start+i]
		allowed := placeholders[shape[i]]
		matches := char == shape[i]
		if allowed != nil {
			matches = allowed[char]
		}
		if !matches {
			return false
		}
	}

	return true
}

// isWordRune reports whether r is a word character. It is false for scripts without spaces, in which a word can begin at
// any character.
func isWordRune(r rune) bool {
	if r < utf8.RuneSelf {
		return wordBytes[r]
	}
	if !unicode.In(r, unicode.Letter, unicode.Number, unicode.Mark) {
		return false
	}

	writtenWithoutSpaces := unicode.In(r, unicode.Han, unicode.Hiragana, unicode.Katakana, unicode.Thai, unicode.Lm)
	return !writtenWithoutSpaces
}

const (
	maxCoincidenceLen = 6   // a longer word practically never occurs in random base64
	minBase64         = 512 // a shorter run of its characters may be a path
)

var base64Bytes = newByteSet(alphanumerics + "+/")

// insideBase64 reports whether the match line[start:end] is short and lies in base64 data, and how many bytes of that
// data follow. Such a match is a coincidence: about once in 4 MB of base64, "42" has a + or / on each side.
func insideBase64(line string, start, end int) (rest int, ok bool) {
	match := line[start:end]
	if len(match) > maxCoincidenceLen || base64Bytes.prefixLen(match) < len(match) { // long, or not all base64
		return 0, false
	}

	// Extend the match to the whole run of base64 characters.
	for start > 0 && base64Bytes[line[start-1]] {
		start--
	}
	rest = base64Bytes.prefixLen(line[end:])
	run := line[start : end+rest]

	looksLikeBase64 := len(run) >= minBase64 && strings.Contains(run, "+") && strings.Contains(run, "/")
	return rest, looksLikeBase64
}
