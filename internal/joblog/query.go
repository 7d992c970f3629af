package joblog

import (
	"bytes"
	"errors"
	"fmt"
	"strings"

	"qserver/access"
	"qserver/internal/jobinfo"
)

// Query selects attempts. A selector that is zero matches all. Nodes exchange it as JSON.
type Query struct {
	Queue  []byte `json:"queue"`
	Class  string `json:"class"`
	Search string `json:"search"` // see jobinfo.Search; it also applies to the trace
	ID     uint64 `json:"id"`     // of a message

	After Cursor `json:"after"`
	Limit int    `json:"limit"` // of matching attempts, and hence of jobs

	User   string `json:"user"`
	Rights string `json:"rights"` // the user's, for access.Parse
}

// Cursor is the start of a page. The zero value is the first.
type Cursor struct {
	Before  int64 `json:"before"` // Unix ns
	Newest  int64 `json:"-"`      // Unix ns; later attempts ended after the first page was read
	Partial bool  `json:"-"`      // an earlier page may have listed a job without all its attempts
}

const partialSuffix = "p"

// ParseCursor reads the Next of a result.
func ParseCursor(text string) (Cursor, error) {
	if text == "" {
		return Cursor{}, nil
	}
	text, partial := strings.CutSuffix(text, partialSuffix)
	c := Cursor{Partial: partial}
	if _, err := fmt.Sscanf(text+"\n", "%d-%d\n", &c.Before, &c.Newest); err != nil || c.Before <= 0 {
		return Cursor{}, errors.New(`after must be the "next" of an earlier response`)
	}
	return c, nil
}

func (c Cursor) String() string {
	text := fmt.Sprintf("%d-%d", c.Before, c.Newest)
	if c.Partial {
		return text + partialSuffix
	}
	return text
}

// matcher applies a query's selectors and permissions.
type matcher struct {
	Query
	rights      *access.Rights
	search      jobinfo.Search
	word, class []byte // every matching line contains them
}

func newMatcher(q Query) (m *matcher, err error) {
	m = &matcher{Query: q, search: jobinfo.NewSearch(q.Search), class: appendEscaped(nil, q.Class)}
	for word := range strings.SplitSeq(m.search.Text(), " ") { // the whole text may span the class and the arguments
		if len(word) > len(m.word) {
			m.word = appendEscaped(nil, word)
		}
	}
	m.rights, err = access.Parse(q.Rights)
	return m, err
}

func (m *matcher) permits(l line) bool { return m.rights.May(access.See, l.queue()) }

func (m *matcher) matches(l line) bool {
	if !bytes.Contains(l[timeEnd:], m.word) || !bytes.Contains(l, m.class) {
		return false
	}
	return (m.Class == "" || l.text(classKey) == m.Class) && m.inScope(l) &&
		(m.Search == "" || m.search.Matches(l.text(classKey), l.text(jobIDKey), l.text(argumentsKey)) || m.search.In(l.text(traceKey)))
}

// mightMatch reports whether an entry that does not match could have done so with the parts that were not recorded.
func (m *matcher) mightMatch(l line) bool {
	if m.Search == "" && m.Class == "" || !l.truncated() {
		return false
	}
	return (m.Class == "" || l.text(classKey) == m.Class || l.text(classKey)+l.text(argumentsKey) == "") && m.inScope(l)
}

func (m *matcher) inScope(l line) bool {
	if m.ID != 0 {
		if id, _ := l.ids(); id != m.ID {
			return false
		}
	}
	return (len(m.Queue) == 0 || l.queue() == string(m.Queue)) && m.permits(l)
}
