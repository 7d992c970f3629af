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

// Plural appends "s" to word unless count is 1.
func Plural(count int, word string) string {
	if count == 1 {
		return word
	}
	return word + "s"
}

// Quoted returns name unchanged, or as a Go string literal if it is empty or contains a double quote, an unprintable
// character or invalid UTF-8.
func Quoted(name string) string {
	needsQuotes := func(char rune) bool {
		invalidUTF8 := char == unicode.ReplacementChar
		return invalidUTF8 || char == '"' || !unicode.IsPrint(char)
	}

	if name == "" || strings.ContainsFunc(name, needsQuotes) {
		return strconv.Quote(name)
	}
	return name
}

// Printable returns text with control characters and invalid UTF-8 escaped as in Go: \t, \x1b, \u009b.
func Printable(text string) string { return escapeExcept(text, "") }

// EscapedQuote is how Selector writes a single quote.
const EscapedQuote = `\x27`

// Selector escapes control characters, invalid UTF-8 and single quotes in a job class or an error. Users can then paste
// it between single quotes in a shell, because no part of the result can end those quotes.
func Selector(text string) string { return strings.ReplaceAll(Printable(text), "'", EscapedQuote) }

// PrintableLines escapes control characters and invalid UTF-8 in text, but keeps its line breaks and tabs.
func PrintableLines(text string) string {
	text = strings.ReplaceAll(text, "\r\n", "\n")
	return escapeExcept(text, "\n\t")
}

// escapeExcept replaces unprintable characters and invalid UTF-8 with Go escapes such as \x1b, but leaves the
// characters in keep unchanged.
func escapeExcept(text, keep string) string {
	var escaped strings.Builder
	for text != "" {
		codePoint, size := utf8.DecodeRuneInString(text)
		char := text[:size]
		text = text[size:]

		printable := unicode.IsGraphic(codePoint) || unicode.Is(unicode.Join_Control, codePoint)
		allowed := printable || strings.ContainsRune(keep, codePoint)
		if utf8.ValidString(char) && allowed {
			escaped.WriteString(char)
		} else {
			quoted := strconv.Quote(char)
			escaped.WriteString(strings.Trim(quoted, `"`))
		}
	}
	return escaped.String()
}

// displayWidth returns the number of terminal columns that text occupies.
func displayWidth(text string) (columns int) {
	for _, char := range text {
		if char < utf8.RuneSelf { // saves the lookups
			columns++
			continue
		}

		kind := eastasian.LookupRune(char).Kind()
		switch {
		case unicode.In(char, unicode.Mn, unicode.Me, unicode.Join_Control):
			// Combining marks and joiners have no width.
		case kind == eastasian.EastAsianWide || kind == eastasian.EastAsianFullwidth:
			columns += 2
		default:
			columns++
		}
	}
	return columns
}

// Shorten truncates text to at most maxWidth terminal columns, and marks the cut with "…".
func Shorten(text string, maxWidth int) string {
	if displayWidth(text) <= maxWidth {
		return text
	}
	if maxWidth <= 0 {
		return ""
	}

	end := 0
	columnsLeft := maxWidth - 1 // one is needed for the "…"
	for i, char := range text {
		columnsLeft -= displayWidth(string(char))
		if columnsLeft < 0 {
			break
		}
		end = i + utf8.RuneLen(char)
	}

	return text[:end] + "…"
}

// Getenv returns the last value of the named variable in environ, or "" if it is not set.
func Getenv(environ []string, name string) (value string) {
	for _, entry := range environ {
		if entryValue, ok := strings.CutPrefix(entry, name+"="); ok {
			value = entryValue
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
