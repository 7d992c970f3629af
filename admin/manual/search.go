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

	topic string // for Read
}

// candidate is a section with the terms of a query that occur in it.
type candidate struct {
	section
	inPassage [][]int
	inSection tally

	score float64
	best  string // the passage with the highest score
}

// search returns the best pages first. A page need not have every word, because a pasted message has variable parts.
func search(files fs.FS, text string) (results []result, corrections []string) {
	sections := allSections(files)
	q, corrections := parseQuery(text, newVocabulary(sections))
	var candidates []*candidate
	pages := make(map[string]tally)
	for _, s := range sections {
		c := newCandidate(s, q)
		candidates = append(candidates, c)
		pages[s.file] = pages[s.file].plus(c.inSection)
	}

	weights := weighTerms(q, candidates)
	described := descriptions(files)
	hintedFile, hintedAnchor := parseHint(files, text)
	for _, c := range candidates {
		c.rate(q, weights, pages[c.file], described)
		if strings.HasPrefix(text, "-") && slices.Contains(c.entries, withoutOperand(text)) {
			c.score *= 2 // terms alone cannot tell the flag -memory from the word
		}
		if c.file == hintedFile && c.anchor == hintedAnchor {
			c.score = math.Inf(1)
		}
	}
	slices.SortStableFunc(candidates, func(a, b *candidate) int { return cmp.Compare(b.score, a.score) })

	listed := make(map[string]bool)
	for _, c := range candidates {
		if c.score == 0 || listed[c.file] || len(results) == maxResults {
			continue
		}
		listed[c.file] = true

		r := result{Page: c.title, Address: addressOf(c.file), Excerpt: excerpt(c.best, q, weights)}
		r.topic = strings.TrimPrefix("../"+c.file, "../docs/")
		if c.anchor != "" {
			r.Section, r.Address = c.heading, r.Address+"#"+c.anchor
			r.topic += "#" + c.anchor
		}
		results = append(results, r)
	}
	return results, corrections
}

// parseHint returns the section that text names if it is a hint such as "docs/init.md#start-over".
func parseHint(files fs.FS, text string) (file, anchor string) {
	if !strings.Contains(text, ".md") {
		return "", ""
	}
	name, anchor := SplitTopic(text)
	return findPage(files, name), anchor
}

func newCandidate(s section, q query) *candidate {
	c := &candidate{section: s, inSection: tally{q.matches(s.heading), len(s.heading)}}
	for _, passage := range s.passages {
		found := q.matches(passage)
		c.inPassage = append(c.inPassage, found)
		c.inSection = c.inSection.plus(tally{found, len(passage)})
	}
	return c
}

// rate scores the terms in the section and its page. They count again if they share a passage or a heading.
func (c *candidate) rate(q query, weights termWeights, page tally, described map[string][]string) {
	const usualHeading, usualSection, usualPage = 20, 800, 8000 // bytes

	bestScore := 0.0
	for i, found := range c.inPassage {
		if score := weights.sum(found); score > bestScore || c.best == "" {
			bestScore, c.best = score, c.passages[i]
		}
	}

	// A table's entry counts as a heading if the query quotes all of it, and up to three times if it is long.
	headingScore := weights.bm25(tally{q.matches(c.heading), len(c.heading)}, usualHeading)
	for _, entry := range c.entries {
		headingScore = max(headingScore, weights.sum(q.matches(entry))*min(float64(q.quotedWords(entry)), 3))
	}

	// The contents page names the tasks and terms that lead to this section in a reader's words. Each phrase counts
	// up to four times, depending on how much of it the query has.
	taskScore := 0.0
	for _, description := range described[c.file+"#"+c.anchor] {
		for phrase := range strings.SplitSeq(description, ",") {
			share := q.share(phrase)
			taskScore = max(taskScore, weights.sum(q.matches(phrase))*(1+3*share*share))
		}
	}
	titleScore := weights.sum(q.matches(c.file + " " + c.title + " " + strings.Join(described[c.file], " ")))

	c.score = bestScore + headingScore + taskScore + titleScore
	c.score += weights.bm25(c.inSection, usualSection)/2 + weights.bm25(page, usualPage)

	// The guides come before the contents, benchmarks and notes for developers.
	isGuide := strings.HasPrefix(c.file, "docs/") || strings.HasPrefix(c.file, "clients/")
	if !isGuide || c.file == contentsPage || strings.HasPrefix(c.file, "docs/decisions/") {
		c.score *= 0.6
	}
}
