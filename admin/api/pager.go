package api

import (
	"net/url"
	"slices"
	"strings"
)

// fromStart is the cursor at which the store's lists of queues and messages begin.
const fromStart = ""

// pager selects one page of a sorted list from rows that are added in any order. To bound its memory, it discards rows
// that cannot be on the page. Call add for every row, and then write.
type pager[T any] struct {
	r      *request
	query  url.Values
	limit  int
	key    func(*T) string // the rows are sorted by it
	after  string          // the page starts after this key
	before string          // the page ends before this key; "" until the page is full
	rows   []keyed[T]
}

type keyed[T any] struct {
	key string
	row T
}

// newPager begins a list request, and returns a pager for the page that it asks for. key returns a row's sort key.
func newPager[T any](r *request, key func(*T) string) (*pager[T], error) {
	query, limit, err := r.beginList()
	if err != nil {
		return nil, err
	}

	return &pager[T]{
		r:     r,
		query: query,
		limit: limit,
		key:   key,
		after: query.Get("after"),
	}, nil
}

// wants reports whether a row with this key can still be on the page.
func (p *pager[T]) wants(key string) bool {
	afterStart := key > p.after
	beforeEnd := p.before == "" || key < p.before // the end is unknown until the page is full
	return afterStart && beforeEnd
}

// add keeps row if it can still be on the page.
func (p *pager[T]) add(row T) {
	key := p.key(&row)
	if !p.wants(key) {
		return
	}

	p.rows = append(p.rows, keyed[T]{key: key, row: row})

	const trimThreshold = 2 * maxLimit // well above a page, so that sorting is rare
	if len(p.rows) > trimThreshold {
		p.sortAndTrim()
	}
}

// sortAndTrim sorts the rows and keeps at most limit+1. The extra row shows that there is a next page.
func (p *pager[T]) sortAndTrim() {
	slices.SortFunc(p.rows, func(a, b keyed[T]) int { return strings.Compare(a.key, b.key) })

	if len(p.rows) > p.limit {
		clear(p.rows[p.limit+1:])
		p.rows = p.rows[:p.limit+1]
		p.before = p.rows[p.limit].key
	}
}

// each calls use for the rows of the page.
func (p *pager[T]) each(use func(*T)) {
	p.sortAndTrim()
	for i := range min(len(p.rows), p.limit) {
		use(&p.rows[i].row)
	}
}

// write responds with {NAME: […], "next": "…"}, without next on the last page. show converts a row to its JSON form,
// and the fields of the structs in more are added to the response.
func (p *pager[T]) write(name string, show func(*T) any, more ...any) {
	p.sortAndTrim()

	nextURL := ""
	if len(p.rows) > p.limit {
		p.rows = p.rows[:p.limit]
		lastKey := p.rows[p.limit-1].key
		nextURL = p.r.nextPageURL(p.query, lastKey)
	}

	toJSON := func(entry *keyed[T]) any { return show(&entry.row) }
	writeList(p.r.w, name, p.rows, toJSON, nextURL, more...)
}
