package joblog

import (
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"

	"qserver/internal/apitypes"
)

// Query selects attempts. A selector that is zero matches all. Nodes exchange it as JSON.
type Query struct {
	Queue  []byte `json:"queue"`
	Class  string `json:"class"`
	Search string `json:"search"` // see jobinfo.Search; it also applies to the trace
	ID     uint64 `json:"id"`     // of a message

	Since      int64    `json:"since"` // Unix ns
	Until      int64    `json:"until"` // Unix ns, exclusive
	Outcomes   []string `json:"outcomes"`
	Error      string   `json:"error"`       // whole words of the error, or its error class
	IgnoreCase bool     `json:"ignore_case"` // in Search and Error

	Elections []Election `json:"-"` // newest first; they reveal leaders whose entries are gone

	After Cursor `json:"after"`
	Limit int    `json:"limit"` // of matching attempts, and hence of jobs

	User        string `json:"user"`
	Permissions string `json:"rights"` // the user's permissions, for access.Parse
}

// overlaps reports whether the period [from, to), in Unix ns, overlaps the query's time range.
func (q *Query) overlaps(from, to int64) bool {
	endsAfterSince := to > q.Since
	startsBeforeUntil := q.Until == 0 || from < q.Until // 0 means no upper bound
	return endsAfterSince && startsBeforeUntil
}

// pageEnd returns the exclusive end of the page's period, in Unix ns.
func (q *Query) pageEnd() int64 {
	end := int64(math.MaxInt64)
	if q.After.Before != 0 { // 0 means no bound, here and in Until
		end = q.After.Before
	}
	if q.Until != 0 {
		end = min(end, q.Until)
	}

	return end
}

var outcomes = []string{apitypes.OutcomeSucceeded, apitypes.OutcomeFailed, apitypes.OutcomeHandled, apitypes.OutcomeDead,
	apitypes.OutcomeSkipped, apitypes.OutcomeReleased, apitypes.OutcomeAbandoned, apitypes.OutcomeUnconfirmed, apitypes.OutcomeRemoved,
	apitypes.OutcomeEnqueued, apitypes.OutcomeDuplicate, apitypes.OutcomeExpired, apitypes.OutcomeCanceled, apitypes.OutcomeReplaced,
	apitypes.OutcomePurged, apitypes.OutcomeDeleted, apitypes.OutcomeMoved, apitypes.OutcomeBuried}

// ParseOutcomes reads a comma-separated list of outcomes.
func ParseOutcomes(text string) (list []string, err error) {
	for name := range strings.SplitSeq(text, ",") {
		name = strings.TrimSpace(name)
		if !slices.Contains(outcomes, name) {
			return nil, fmt.Errorf("unknown outcome %q; use one or more of %s", name, strings.Join(outcomes, ","))
		}

		if !slices.Contains(list, name) {
			list = append(list, name)
		}
	}

	return list, nil
}

// Cursor is the start of a page. The zero value is the first.
type Cursor struct {
	Before  int64 `json:"before"` // Unix ns
	Newest  int64 `json:"-"`      // Unix ns; later attempts ended after the first page was read
	Partial bool  `json:"-"`      // an earlier page may have listed a job without all its attempts
}

// alreadyListed reports whether a time, in Unix ns, lies in the period of the earlier pages. Pages go backward in time,
// so that period reaches from c.Before up to c.Newest.
func (c Cursor) alreadyListed(at int64) bool { return c.Before <= at && at <= c.Newest }

const partialSuffix = "p"

// ParseCursor parses a pagination cursor of the form BEFORE-NEWEST, two times in Unix ns, optionally followed by
// partialSuffix. An empty text means the first page.
func ParseCursor(text string) (Cursor, error) {
	if text == "" {
		return Cursor{}, nil
	}

	text, partial := strings.CutSuffix(text, partialSuffix)
	cursor := Cursor{Partial: partial}

	// The added newline makes Sscanf reject trailing text.
	_, err := fmt.Sscanf(text+"\n", "%d-%d\n", &cursor.Before, &cursor.Newest)
	if err != nil || cursor.Before <= 0 {
		return Cursor{}, errors.New(`after must be the "next" of an earlier response`)
	}

	return cursor, nil
}

// String formats the cursor as the text that a client sends to get the next page, and that ParseCursor reads.
func (c Cursor) String() string {
	text := fmt.Sprintf("%d-%d", c.Before, c.Newest)
	if c.Partial {
		return text + partialSuffix
	}
	return text
}
