package cli

import (
	"errors"
	"fmt"
	"io/fs"
	"regexp"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/mattn/go-runewidth"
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

// EscapedQuote is how Selector writes a single quote that is unsafe to paste.
const EscapedQuote = `\x27`

// UnescapeQuotes replaces each EscapedQuote in text with a single quote.
func UnescapeQuotes(text string) string { return strings.ReplaceAll(text, EscapedQuote, "'") }

// Selector escapes control characters and invalid UTF-8 in a job class or an error, which users copy from a listing and
// paste between single quotes. It keeps the text's own quotes, as in KeyError: 'sku', unless the shell would then see
// anything but one plain word.
func Selector(text string) string {
	text = Printable(text)
	if pastesAsOneWord.MatchString(text) {
		return text
	}
	return strings.ReplaceAll(text, "'", EscapedQuote)
}

// pastesAsOneWord matches text whose quotes are paired. What they enclose is exposed to the shell, so it must have no
// space, command, variable, redirection or escape.
var pastesAsOneWord = regexp.MustCompile(`^(?:[^']|'[\pL\pN‹›_.:/@%+,-]*')*$`)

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

// columns measures text in terminal columns. It ignores the locale, so that a table looks the same for every user.
var columns = runewidth.Condition{StrictEmojiNeutral: true}

// Shorten truncates text to at most maxWidth terminal columns, and marks the cut with "…".
func Shorten(text string, maxWidth int) string {
	if maxWidth <= 0 { // there is no room for the mark
		return ""
	}
	return columns.Truncate(text, maxWidth, "…")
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
