package joblog

import (
	"bytes"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"
)

// prefilter rejects most lines that do not match a search, without decoding them. It never rejects a match.
type prefilter struct {
	words    [][]byte // the text's runs of letters and digits; the characters between them have several spellings
	foldCase bool
	lower    []byte // a buffer
}

// newPrefilter returns the prefilter for text, which must come from jobinfo.Search.Text.
func newPrefilter(text string, ignoreCase bool) prefilter {
	separates := func(r rune) bool { return !unicode.IsLetter(r) && !unicode.IsDigit(r) }
	words := bytes.FieldsFunc([]byte(text), separates)

	return prefilter{
		words:    slices.DeleteFunc(words, isConstant),
		foldCase: ignoreCase && hasCase(text),
	}
}

// isConstant reports whether word is null, true or false. A matching line need not contain these, because a Celery task
// spells them None, True and False.
func isConstant(word []byte) bool {
	return slices.Contains([]string{"null", "true", "false"}, string(word))
}

// hasCase reports whether ignoring case can change what a text matches.
func hasCase(text string) bool {
	isCasedLetter := func(r rune) bool { return unicode.IsLower(unicode.ToLower(r)) }
	return strings.ContainsFunc(text, isCasedLetter)
}

// passes reports whether logLine may match. It reuses p.lower, so it is not safe for concurrent use.
func (p *prefilter) passes(logLine line) bool {
	text := []byte(logLine[timeEnd:])
	if p.foldCase {
		p.lower = appendLower(p.lower[:0], text)
		text = p.lower
	}

	for _, word := range p.words {
		if !bytes.Contains(text, word) {
			return bytes.Contains(logLine, []byte(`\\u`)) // the arguments may spell the word with escapes
		}
	}

	return true
}

// lowerASCII maps the ASCII characters to lower case.
var lowerASCII = func() (table [utf8.RuneSelf]byte) {
	for c := range table {
		table[c] = byte(unicode.ToLower(rune(c)))
	}
	return table
}()

// appendLower appends text to buf in lower case. Unlike bytes.ToLower, it can reuse a buffer, and stays fast if only a
// part of the text is not ASCII.
func appendLower(buf, text []byte) []byte {
	for i := 0; i < len(text); {
		if char := text[i]; char < utf8.RuneSelf {
			buf = append(buf, lowerASCII[char])
			i++
			continue
		}

		r, size := utf8.DecodeRune(text[i:])
		buf = utf8.AppendRune(buf, unicode.ToLower(r))
		i += size
	}

	return buf
}
