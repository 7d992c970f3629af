package manual

import (
	"strings"
	"unicode"
)

// shortestTypo is the length below which a word is one typo away from too many others.
const shortestTypo = 4

// vocabulary has the words of the manual.
type vocabulary struct {
	counts map[string]int // of each word in lower case
	stems  map[string]bool
}

func newVocabulary(sections []section) vocabulary {
	v := vocabulary{counts: make(map[string]int), stems: make(map[string]bool)}
	for _, s := range sections {
		for _, text := range append([]string{s.file, s.heading}, s.passages...) {
			for _, word := range words(text) {
				v.counts[strings.ToLower(word)]++
			}
		}
	}
	for word := range v.counts {
		v.stems[stem(word)] = true
	}
	return v
}

func (v vocabulary) has(word string) bool { return v.stems[stem(word)] }

// correct returns the most frequent word that is one typo away from an unknown word. Failing that, it tries a missing
// space. It returns nil for a known word, for a word with digits, and if nothing is that close.
func (v vocabulary) correct(word string) []string {
	if len(word) < shortestTypo || v.has(word) || strings.ContainsFunc(word, unicode.IsNumber) {
		return nil
	}
	word = strings.ToLower(word)

	best := ""
	for known, count := range v.counts {
		if oneTypoApart(word, known) && (count > v.counts[best] || count == v.counts[best] && known < best) {
			best = known
		}
	}
	if best != "" {
		return []string{best}
	}

	const longestPair = 40 // bytes
	for i := shortestTypo; i <= len(word)-shortestTypo && len(word) <= longestPair; i++ {
		if v.counts[word[:i]] > 0 && v.has(word[i:]) {
			return []string{word[:i], word[i:]}
		}
	}
	return nil
}

// oneTypoApart reports whether two different words differ by one missing or wrong letter, or by two swapped neighbors.
func oneTypoApart(a, b string) bool {
	if len(a) < len(b) {
		a, b = b, a
	}
	for b != "" && a[0] == b[0] {
		a, b = a[1:], b[1:]
	}

	if len(a) != len(b) {
		return a[1:] == b
	}
	swapped := len(a) >= 2 && a[0] == b[1] && a[1] == b[0] && a[2:] == b[2:]
	return swapped || a != "" && a[1:] == b[1:]
}

// splitCamelCase turns "maxReceiveCount" into max, Receive and Count, and "FIFOQueue" into FIFO and Queue.
// The plural "DLQs" stays whole.
func splitCamelCase(name string) (parts []string) {
	letters, start := []rune(name), 0
	for i := 1; i < len(letters); i++ {
		beginsWord := i+2 < len(letters) && unicode.IsLower(letters[i+1])
		if unicode.IsUpper(letters[i]) && (unicode.IsLower(letters[i-1]) || beginsWord) {
			parts, start = append(parts, string(letters[start:i])), i
		}
	}
	return append(parts, string(letters[start:]))
}
