package manual

import (
	"iter"
	"regexp"
	"strings"
	"sync"
	"unicode"
)

// maxTerms limits the work for a long query to about its first 60 words.
const maxTerms = 120

// term is the stem of a word, or the stems of two adjacent words. Pairs favor a quoted message, flag or metric over a
// text that merely has the same words.
type term struct{ previous, word string }

// query numbers its terms from zero. It has no operators, so any text can be pasted.
type query map[term]int

// incidental matches the parts of a pasted message that would only find the manual's examples: the frame of a log line,
// an IP address, and the extension of a page.
var incidental = sync.OnceValue(func() *regexp.Regexp {
	return regexp.MustCompile(`\b(time|level)=\S+|\bmsg=|\b\d+(\.\d+){3}(:\d+)?|\.md\b`)
})

func parseQuery(text string) query {
	if rest := incidental().ReplaceAllString(text, " "); strings.ContainsFunc(rest, isWordRune) {
		text = rest
	}

	q := make(query)
	previous := ""
	for _, word := range words(text) {
		word = stem(word)
		for _, t := range []term{{word: word}, {previous, word}} {
			if _, ok := q[t]; !ok && len(q) < maxTerms {
				q[t] = len(q)
			}
		}
		previous = word
	}
	return q
}

// matches returns the number of a term for each of its occurrences in text.
func (q query) matches(text string) (found []int) {
	previous := ""
	for _, word := range words(text) {
		word = stem(word)
		if single, ok := q[term{word: word}]; ok {
			found = append(found, single)
			if pair, ok := q[term{previous, word}]; ok && pair != single {
				found = append(found, pair)
			}
		}
		previous = word
	}
	return found
}

// quotedWords returns the number of words in text if the query has all of them in that order, and otherwise 0.
func (q query) quotedWords(text string) (count int) {
	previous := ""
	for _, word := range words(text) {
		word = stem(word)
		if _, ok := q[term{previous, word}]; !ok {
			return 0
		}
		previous = word
		count++
	}
	return count
}

// words yields each run of letters and digits with its offset.
func words(text string) iter.Seq2[int, string] {
	return func(yield func(int, string) bool) {
		end := 0
		for word := range strings.FieldsFuncSeq(text, func(r rune) bool { return !isWordRune(r) }) {
			start := end + strings.Index(text[end:], word)
			end = start + len(word)
			if !yield(start, word) {
				return
			}
		}
	}
}

func isWordRune(r rune) bool { return unicode.IsLetter(r) || unicode.IsNumber(r) }

// stem removes English endings, so that "retry", "retries" and "retried" are equal, as are "stop" and "stopping".
func stem(word string) string {
	const shortest = 3

	word = strings.ToLower(word)
	for _, ending := range []string{"s", "ing", "ed", "ion", "e", "y", "i"} {
		if rest, ok := strings.CutSuffix(word, ending); ok && len(rest) >= shortest {
			word = rest
		}
	}
	if last := len(word) - 1; last >= shortest && word[last] == word[last-1] && word[last] >= 'a' {
		return word[:last]
	}
	return word
}
