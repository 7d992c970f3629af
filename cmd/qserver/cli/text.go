package cli

import (
	"errors"
	"fmt"
	"io/fs"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"

	eastasian "golang.org/x/text/width"
)

// Plural appends "s" to word unless n is 1.
func Plural(n int, word string) string {
	if n == 1 {
		return word
	}
	return word + "s"
}

// Quoted returns name unchanged, or as a Go string literal if it is empty or contains a double quote, an unprintable
// character or invalid UTF-8.
func Quoted(name string) string {
	odd := func(r rune) bool { return r == unicode.ReplacementChar || r == '"' || !unicode.IsPrint(r) }
	if name == "" || strings.ContainsFunc(name, odd) {
		return strconv.Quote(name)
	}
	return name
}

// Printable returns text with control characters and invalid UTF-8 escaped as in Go: \t, \x1b, \u009b.
func Printable(text string) string { return escapeExcept(text, "") }

// EscapedQuote is how Selector writes a single quote.
const EscapedQuote = `\x27`

// Selector is Printable for a job class or an error that users paste between single quotes. No part of the result can
// end those quotes.
func Selector(text string) string { return strings.ReplaceAll(Printable(text), "'", EscapedQuote) }

// PrintableLines is Printable for a text of several lines. It keeps line breaks and tabs.
func PrintableLines(text string) string {
	return escapeExcept(strings.ReplaceAll(text, "\r\n", "\n"), "\n\t")
}

// escapeExcept implements Printable, but leaves the characters in keep unescaped.
func escapeExcept(text, keep string) string {
	var b strings.Builder
	for text != "" {
		r, size := utf8.DecodeRuneInString(text)
		char := text[:size]
		text = text[size:]
		if utf8.ValidString(char) && (unicode.IsGraphic(r) || unicode.Is(unicode.Join_Control, r) || strings.ContainsRune(keep, r)) {
			b.WriteString(char)
		} else {
			b.WriteString(strings.Trim(strconv.Quote(char), `"`))
		}
	}
	return b.String()
}

// displayWidth returns the number of terminal columns that text occupies.
func displayWidth(text string) (n int) {
	for _, r := range text {
		switch kind := eastasian.LookupRune(r).Kind(); {
		case unicode.In(r, unicode.Mn, unicode.Me, unicode.Join_Control): // combining marks and joiners have no width
		case kind == eastasian.EastAsianWide || kind == eastasian.EastAsianFullwidth:
			n += 2
		default:
			n++
		}
	}
	return n
}

// Shorten truncates text to at most n terminal columns, and marks the cut with "…".
func Shorten(text string, n int) string {
	if displayWidth(text) <= n {
		return text
	}
	if n <= 0 {
		return ""
	}
	end := 0
	left := n - 1
	for i, r := range text {
		left -= displayWidth(string(r))
		if left < 0 {
			break
		}
		end = i + utf8.RuneLen(r)
	}
	return text[:end] + "…"
}

// Getenv returns the last value of the named variable in environ, or "" if it is not set.
func Getenv(environ []string, name string) (value string) {
	for _, e := range environ {
		if v, ok := strings.CutPrefix(e, name+"="); ok {
			value = v
		}
	}
	return value
}

// ExplainUnreadable adds advice to a permission error, whose usual cause is that root created a file for a server that
// runs as another user. It returns other errors unchanged.
func ExplainUnreadable(err error) error {
	if !errors.Is(err, fs.ErrPermission) {
		return err
	}
	return fmt.Errorf("%w; the user who runs qserver must be able to read it: chown USER FILE", err)
}
