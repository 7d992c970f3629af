// Package shell quotes the operands of the commands that qserver suggests, so that they are safe to paste into a POSIX shell.
package shell

import (
	"fmt"
	"strconv"
	"strings"
	"unicode/utf8"
)

// Quote returns text as one word of a shell command, in single quotes if necessary. Quotes, backslashes and unprintable
// characters become calls of printf:
//
//	a b  ->  'a b'
//	a"b  ->  'a'`printf '\042'`'b'
//
// This form still works when pasted from the server's log: the log doubles each backslash, and backquotes undo that.
// Tabs and line feeds stay literal, because the shell would drop them from the output of printf.
func Quote(text string) string {
	const plain = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789_-.:/@"
	needsNoQuotes := text != "" && strings.Trim(text, plain) == ""
	if needsNoQuotes {
		return text
	}

	word := []byte("'")
	for text != "" {
		r, size := utf8.DecodeRuneInString(text)
		if isLiteral(r) {
			word = append(word, text[:size]...)
		} else {
			for _, b := range []byte(text[:size]) {
				// Close the single quote, substitute the byte by its octal code, and reopen the quote.
				word = fmt.Appendf(word, "'`printf '\\%03o'`'", b)
			}
		}
		text = text[size:]
	}

	return string(word) + "'"
}

// isLiteral reports whether Quote can put r between single quotes as it is.
func isLiteral(r rune) bool {
	if r == '\t' || r == '\n' {
		return true
	}

	isPrintable := strconv.IsPrint(r) && r != utf8.RuneError // RuneError may stand for an invalid byte
	isQuoteOrBackslash := strings.ContainsRune(`'"\`, r)
	return isPrintable && !isQuoteOrBackslash
}
