package manual

import (
	"cmp"
	"io/fs"
	"math"
	"slices"
	"strings"
)

const maxResults = 15

// result is the section of a page that fits a query best.
type result struct {
	Page, Section, Address string
	Excerpt                []span
}

// candidate is a section with the terms of a query that occur in it.
type candidate struct {
	section
	inPassage [][]int
	inSection []int

	score float64
	best  string // the passage with the highest score
}

// search returns the best pages first. A page need not have every word, because a pasted message has variable parts.
func search(files fs.FS, text string) (results []result) {
	q := parseQuery(text)
	var candidates []*candidate
	for _, s := range allSections(files) {
		candidates = append(candidates, newCandidate(s, q))
	}

	weights := weighTerms(q, candidates)
	for _, c := range candidates {
		c.rate(q, weights)
	}
	slices.SortStableFunc(candidates, func(a, b *candidate) int { return cmp.Compare(b.score, a.score) })

	listed := make(map[string]bool)
	for _, c := range candidates {
		if c.score == 0 || listed[c.file] || len(results) == maxResults {
			continue
		}
		listed[c.file] = true

		r := result{Page: c.title, Address: addressOf(c.file), Excerpt: excerpt(c.best, q, weights)}
		if c.anchor != "" {
			r.Section, r.Address = c.heading, r.Address+"#"+c.anchor
		}
		results = append(results, r)
	}
	return results
}

func newCandidate(s section, q query) *candidate {
	c := &candidate{section: s, inSection: q.matches(s.heading)}
	for _, passage := range s.passages {
		found := q.matches(passage)
		c.inPassage = append(c.inPassage, found)
		c.inSection = append(c.inSection, found...)
	}
	return c
}

// rate scores the terms in the section. They count again if they share a passage, or are in the heading or the title.
func (c *candidate) rate(q query, weights termWeights) {
	bestScore := 0.0
	for i, found := range c.inPassage {
		if score := weights.sum(found); score > bestScore || c.best == "" {
			bestScore, c.best = score, c.passages[i]
		}
	}

	// A table's entry is like a minor heading.
	headingScore := weights.sum(q.matches(c.heading))
	for _, entry := range c.entries {
		headingScore = max(headingScore, weights.sum(q.matches(entry))/2)
	}

	c.score = bestScore + headingScore
	c.score += (weights.sum(c.inSection) + weights.sum(q.matches(c.title))) / 2

	// The guides come before history, benchmarks and notes for developers.
	isGuide := strings.HasPrefix(c.file, "docs/") || strings.HasPrefix(c.file, "clients/")
	if !isGuide || strings.HasPrefix(c.file, "docs/decisions/") {
		c.score *= 0.6
	}
}

// termWeights has the weight of each term of a query.
type termWeights []float64

// weighTerms returns the inverse document frequencies: the fewer sections have a term, the more it weighs.
func weighTerms(q query, candidates []*candidate) termWeights {
	sections := make([]float64, len(q))
	for _, c := range candidates {
		for _, number := range distinct(c.inSection) {
			sections[number]++
		}
	}

	weights := make(termWeights, len(q))
	for number, count := range sections {
		weights[number] = math.Log(float64(len(candidates)+1) / (count + 0.5))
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

func distinct(terms []int) []int { return slices.Compact(slices.Sorted(slices.Values(terms))) }
