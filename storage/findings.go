package storage

import (
	"bytes"
	"context"
	"slices"
	"strings"
	"unicode/utf8"

	"qserver/internal/apitypes"
	"qserver/jobs/jobinfo"
	"qserver/storage/queue"
)

// findings is what a listing or a count learns from the bodies that it searches: where they match, and how many it
// cannot read. It belongs to the goroutine that scans.
type findings struct {
	filter MessageFilter
	search jobinfo.Search

	locatesMatches   bool                       // the next matches may be displayed
	largeBodyMatches map[uint64]*apitypes.Match // by ID, for bodies that are truncated for display

	unreadableRows []queue.Row // of the current search, without bodies; they may have left the state
	unreadable     int64
}

// enableMatchDetails makes a text search with sel record in sel.findings which bodies are unreadable, and where large
// ones match. Only one goroutine may use sel afterwards.
//
// If ctx ends, no further row matches, so the caller must discard the incomplete result of the search.
func (sel *selection) enableMatchDetails(ctx context.Context) {
	details := &findings{
		filter:           sel.filter,
		search:           sel.filter.search(),
		largeBodyMatches: map[uint64]*apitypes.Match{},
	}
	sel.findings = details
	if !sel.filter.searchesText() {
		return
	}

	passesFilter := sel.filter.match(details.noteUnreadable)
	sel.match = func(row *queue.Row) bool {
		if ctx.Err() != nil || !passesFilter(row) {
			return false
		}

		// A listing truncates a large body, so locate the match now, while the body is whole. The state is irrelevant.
		shownTruncated := details.locatesMatches && len(row.Body) > shownBytes
		if shownTruncated && details.largeBodyMatches[row.ID] == nil {
			msg := messageOf(Ready, row)
			details.largeBodyMatches[row.ID] = details.locate(&msg)
		}
		return true
	}
}

// noteUnreadable remembers a row whose body the search could not read, so that tallyUnreadableBodies can count it.
func (f *findings) noteUnreadable(row *queue.Row) {
	withoutBody := *row
	withoutBody.Body = nil
	f.unreadableRows = append(f.unreadableRows, withoutBody)
}

// noteCorrupt adds the corrupt items that a search of the tree had to skip to the unreadable bodies. A page counts as
// one body, since its rows are unknown. It does nothing if f is nil.
func (f *findings) noteCorrupt(count int64) {
	if f != nil && f.filter.Search != "" {
		f.unreadable += count
	}
}

// tallyUnreadableBodies adds the rows whose bodies a search could not read to sel.findings.unreadable, and then forgets
// them. It skips a row whose message has left the states that sel selects, as a reserved or purged one may have. It
// takes the index lock.
func (s *Store) tallyUnreadableBodies(sel *selection, searchedState MessageState) {
	details := sel.findings
	if details == nil {
		return
	}

	for rows := range slices.Chunk(details.unreadableRows, messagesPerStep) {
		s.lockIndex()
		for i := range rows {
			currentState, ok := s.stateLocked(sel.queue, searchedState, &rows[i])
			if ok && slices.Contains(sel.states(), currentState) {
				details.unreadable++
			}
		}
		s.unlockIndex()
	}

	details.unreadableRows = details.unreadableRows[:0]
}

// stateLocked returns the current state of a message that a search has found in the named queue. That may differ from
// the state that was searched: for example, a message that is ready on disk may be reserved by now.
//
// If the message is gone or row is outdated, it returns searchedState and false.
func (s *Store) stateLocked(name string, searchedState MessageState, row *queue.Row) (MessageState, bool) {
	q := s.existingQueueLocked([]byte(name))
	if q == nil {
		return searchedState, false
	}
	if searchedState == Reserved || s.ix.HeldMessage(q, row.ID) != nil {
		return Reserved, true
	}

	lane, ok := s.ix.LaneNow(q, lanes[searchedState], row)
	if !ok {
		return searchedState, false
	}
	return stateOf(lane), true
}

// locateMatches sets the Match of messages that the scan has found. It parses bodies, so the index must not be locked.
func (f *findings) locateMatches(messages []Message) {
	if !f.filter.searchesText() {
		return
	}

	for i := range messages {
		msg := &messages[i]
		msg.Match = f.largeBodyMatches[msg.ID]
		if msg.Match == nil {
			msg.Match = f.locate(msg)
		}
	}
}

// locate returns where the filter's Search, or else its Text, occurs in a matching message with its whole body.
func (f *findings) locate(msg *Message) *apitypes.Match {
	if f.filter.Search != "" {
		found := f.search.Explain(msg.Body, msg.Flags)
		return &apitypes.Match{Field: found.Field, Text: found.Excerpt}
	}

	fields := []string{"body", "error", "trace"}
	values := [][]byte{msg.Body, msg.Error, msg.Trace}
	for i, value := range values {
		matchStart := bytes.Index(value, []byte(f.filter.Text))
		if matchStart >= 0 {
			text := excerpt(value, matchStart, len(f.filter.Text))
			return &apitypes.Match{Field: fields[i], Text: text}
		}
	}
	return nil
}

// excerpt returns a match in value with its surroundings, as a short printable line. An ellipsis marks each side that
// was cut, as in "…before MATCH after…".
func excerpt(value []byte, matchStart, matchLen int) string {
	const (
		margin      = 20 // bytes shown on each side of the match
		maxMatchLen = 80 // bytes
	)

	// Shrink the margins so that they do not split a UTF-8 character.
	start := max(0, matchStart-margin)
	for start < matchStart && !utf8.RuneStart(value[start]) {
		start++
	}

	matchEnd := matchStart + min(matchLen, maxMatchLen)
	end := min(len(value), matchEnd+margin)
	for end > matchEnd && end < len(value) && !utf8.RuneStart(value[end]) {
		end--
	}

	text := strings.Map(jobinfo.PreviewRune, string(value[start:end]))
	if start > 0 {
		text = "…" + text
	}
	if end < len(value) {
		text += "…"
	}
	return text
}
