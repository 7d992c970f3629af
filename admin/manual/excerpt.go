package manual

import "strings"

const excerptWords = 40

// span is a part of an excerpt.
type span struct {
	Text   string
	Marked bool
}

// excerpt returns the part of a passage that fits the query best, with the query's words marked.
func excerpt(passage string, q query, weights termWeights) (spans []span) {
	text := bestWindow(strings.Fields(passage), q, weights)

	end := 0
	for start, word := range words(text) {
		if len(q.matches(word)) > 0 {
			spans = append(spans, span{Text: text[end:start]}, span{Text: word, Marked: true})
			end = start + len(word)
		}
	}
	return append(spans, span{Text: text[end:]})
}

// bestWindow compares overlapping runs of fields, and returns the best with an ellipsis wherever it is cut.
func bestWindow(fields []string, q query, weights termWeights) (best string) {
	bestScore := -1.0
	for start := 0; start < len(fields); start += excerptWords / 2 {
		end := min(start+excerptWords, len(fields))
		text := strings.Join(fields[start:end], " ")
		if start > 0 {
			text = "… " + text
		}
		if end < len(fields) {
			text += " …"
		}

		if score := weights.sum(q.matches(text)); score > bestScore {
			best, bestScore = text, score
		}
	}
	return best
}
