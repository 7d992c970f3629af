package value

import (
	"strings"
	"unicode"
)

// dashLookalikes resemble a hyphen, although Unicode does not count them as dashes. A Japanese input method types the
// last two for that key.
const dashLookalikes = "\u00ad\u02d7\u2043\u2500\u2796\u30fc\uff70"

// PlainDashes replaces each character that looks like a hyphen with one. Word processors and chat programs turn the
// hyphen of a flag into such a character.
func PlainDashes(text string) string {
	return strings.Map(func(char rune) rune {
		if unicode.Is(unicode.Dash, char) || strings.ContainsRune(dashLookalikes, char) {
			return '-'
		}
		return char
	}, text)
}
