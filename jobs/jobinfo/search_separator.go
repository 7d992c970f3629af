package jobinfo

import (
	"regexp"
	"slices"
	"strings"
	"unicode/utf8"
)

// People also type the match row "customer: 4711" as "customer 4711" or "customer=4711". Such a text finds what it finds
// as a phrase, and what the row finds. The row is searched only in bodies that have its value, so few are parsed twice.

// nameAndValue matches a field's path, a separator and a value.
var nameAndValue = regexp.MustCompile(`(?s)^([\pL_][\pL\pN_.-]*)(?: *[=:] *| +)(.+)$`)

var anyWord = regexp.MustCompile(`[\pL\pN]+`)

// withRow returns s with the search for the match row that its text may stand for, if that has another separator.
func (s Search) withRow() Search {
	s.row, s.valueWord, s.valueFolds = nil, "", false
	parts := nameAndValue.FindStringSubmatch(s.query)
	if parts == nil || s.phraseOnly || strings.Contains(s.pattern, rowSeparator) {
		return s
	}

	name, value := parts[1], parts[2]
	row := NewSearch(name + rowSeparator + value)
	row.mayEndInsideWord = s.mayEndInsideWord
	if s.ignoreCase {
		row = row.IgnoringCase()
	}
	s.row = &row

	// A body may spell a constant in another way, as None or b:1;.
	word := anyWord.FindString(s.normalize(value))
	if !slices.Contains([]string{"null", "true", "false"}, word) {
		s.valueWord = word
		s.valueFolds = s.ignoreCase && strings.ToUpper(word) != word
	}
	return s
}

// mayHaveValue cheaply reports whether text may contain the value of s.row. It is true without a row.
func (s *Search) mayHaveValue(text string) bool {
	contains := strings.Contains
	if s.valueFolds {
		contains = containsInLowerCase
	}
	return contains(text, s.valueWord) || strings.Contains(text, `\u`)
}

// containsInLowerCase reports whether strings.ToLower(text) contains word, which is not empty. It copies no ASCII text.
func containsInLowerCase(text, word string) bool {
	const caseBit = 'a' - 'A'
	for i := range len(text) {
		if text[i] >= utf8.RuneSelf {
			return strings.Contains(strings.ToLower(text), word)
		}
		if text[i]|caseBit == word[0] && strings.EqualFold(text[i:min(i+len(word), len(text))], word) {
			return true
		}
	}
	return false
}
