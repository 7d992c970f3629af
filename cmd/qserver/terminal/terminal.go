// Package terminal keeps the control characters that JSON leaves unescaped from reaching a terminal.
// Wrap the output with [Escape].
package terminal

import (
	"fmt"
	"io"
	"os"
	"unicode"
	"unicode/utf8"

	"golang.org/x/term"
)

// File returns the terminal that w writes to, or nil if it writes elsewhere.
func File(w io.Writer) *os.File {
	if wrapper, ok := w.(escaper); ok {
		w = wrapper.to
	}

	if file, ok := w.(*os.File); ok && term.IsTerminal(int(file.Fd())) {
		return file
	}
	return nil
}

// Escape returns w itself unless it is a terminal. On a terminal, DEL, C1 and bidirectional controls are written as \uXXXX, so JSON keeps
// its value. ESC and the other C0 controls pass, for colors and layout. Each Write must consist of whole characters.
func Escape(w io.Writer) io.Writer {
	if file := File(w); file != nil {
		return escaper{to: file}
	}
	return w
}

type escaper struct{ to io.Writer }

// Write writes p to the terminal, with DEL, C1 and bidirectional control characters replaced by \uXXXX.
func (e escaper) Write(p []byte) (int, error) {
	escaped := make([]byte, 0, len(p))
	for _, char := range string(p) {
		isC0OrSpace := char <= ' ' // needed for colors and layout
		if !isC0OrSpace && unicode.In(char, unicode.Cc, unicode.Bidi_Control) {
			escaped = fmt.Appendf(escaped, `\u%04x`, char)
		} else {
			escaped = utf8.AppendRune(escaped, char)
		}
	}

	if _, err := e.to.Write(escaped); err != nil {
		return 0, err
	}
	return len(p), nil
}
