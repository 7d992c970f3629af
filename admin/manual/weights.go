package manual

import (
	"math"
	"slices"
)

// tally has every occurrence of a query's terms in a text, and the length of that text.
type tally struct {
	terms  []int
	length int
}

func (t tally) plus(other tally) tally {
	return tally{append(t.terms, other.terms...), t.length + other.length}
}

// termWeights has the weight of each term of a query.
type termWeights []float64

// weighTerms returns the inverse document frequencies: the fewer sections have a term, the more it weighs.
func weighTerms(q query, candidates []*candidate) termWeights {
	sections := make([]float64, len(q))
	for _, c := range candidates {
		for _, number := range distinct(c.inSection.terms) {
			sections[number]++
		}
	}

	weights := make(termWeights, len(q))
	for number, count := range sections {
		weights[number] = math.Log(float64(len(candidates)+1) / (count + 0.5))
	}

	// A rare pair such as "a backup" says no more than its most common word.
	for t, number := range q {
		if t.previous != "" {
			weights[number] = min(weights[q[term{word: t.previous}]], weights[q[term{word: t.word}]])
		}
	}
	return weights
}

// sum counts each term once.
func (w termWeights) sum(terms []int) (total float64) {
	for _, number := range distinct(terms) {
		total += w[number]
	}
	return total
}

// bm25 is the Okapi BM25 score: each repetition of a term adds less, and a long text needs more of them.
func (w termWeights) bm25(text tally, usualLength float64) (total float64) {
	const k1, b = 1.2, 0.75

	var counts [maxTerms]float64
	for _, number := range text.terms {
		counts[number]++
	}

	damping := k1 * (1 - b + b*float64(text.length)/usualLength)
	for number, weight := range w {
		total += weight * counts[number] * (k1 + 1) / (counts[number] + damping)
	}
	return total
}

func distinct(terms []int) []int { return slices.Compact(slices.Sorted(slices.Values(terms))) }
