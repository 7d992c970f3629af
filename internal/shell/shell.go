// Package shell quotes the operands of the commands that qserver suggests, so that they are safe to paste into a POSIX shell.
package shell

import (
	"fmt"
	"strconv"
	"strings"
	"unicode/utf8"
)

// Quote returns text as one word of a command line.
//
// The server's log escapes double quotes, backslashes and unprintable characters, which would change a pasted command. Those are
// written as `printf '\042'`, because backquotes read a doubled backslash as a single one. Tabs and line feeds stay as they are,
// because the shell would drop them from the output of printf.
func Quote(text string) string {
	const plain = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789_-.:/@"
	if text != "" && strings.Trim(text, plain) == "" {
		return text
	}
	word := []byte("'")
	for text != "" {
		r, size := utf8.DecodeRuneInString(text)
		if isLiteral(r) {
			word = append(word, text[:size]...)
		} else {
			for _, b := range []byte(text[:size]) {
				word = fmt.Appendf(word, "'`printf '\\%03o'`'", b)
			}
		}
		text = text[size:]
	}
	return string(word) + "'"
}

func isLiteral(r rune) bool {
	if r == '\t' || r == '\n' {
		return true
	}
	return strconv.IsPrint(r) && r != utf8.RuneError && !strings.ContainsRune(`'"\`, r)
}
