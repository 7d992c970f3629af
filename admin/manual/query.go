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

// maxCorrections limits how many unknown words of a query are compared with every word of the manual.
const maxCorrections = 10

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

// parseQuery also returns the corrections of typos that it made, such as "backup instead of bakcup".
func parseQuery(text string, known vocabulary) (q query, corrections []string) {
	if rest := incidental().ReplaceAllString(text, " "); strings.ContainsFunc(rest, isWordRune) {
		text = rest
	}

	q = make(query)
	previous, tried := "", 0
	for typed := range queryWords(text, known) {
		meant := []string{typed}
		if !known.has(typed) && tried < maxCorrections {
			tried++
			if corrected := known.correct(typed); corrected != nil {
				meant = corrected
				corrections = append(corrections, strings.Join(meant, " ")+" instead of "+typed)
			}
		}

		for _, word := range meant {
			word = stem(word)
			q.add(term{word: word})
			q.add(term{previous, word})
			previous = word
		}
		if len(q) == maxTerms {
			break
		}
	}
	return q, corrections
}

// queryWords yields the words of text. A name in CamelCase that the manual lacks yields its parts.
func queryWords(text string, known vocabulary) iter.Seq[string] {
	return func(yield func(string) bool) {
		for _, word := range words(text) {
			parts := []string{word}
			if !known.has(word) {
				parts = splitCamelCase(word)
			}
			for _, part := range parts {
				if !yield(part) {
					return
				}
			}
		}
	}
}

func (q query) add(t term) {
	if _, ok := q[t]; !ok && len(q) < maxTerms {
		q[t] = len(q)
	}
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

// share returns the fraction of the words in text that the query has, not counting articles.
func (q query) share(text string) float64 {
	found, all := 0.0, 0.0
	for _, word := range words(text) {
		if word == "a" || word == "an" || word == "the" {
			continue
		}
		if _, ok := q[term{word: stem(word)}]; ok {
			found++
		}
		all++
	}
	return found / max(all, 1)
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
