package history

import (
	"encoding/json"
	"slices"
	"time"

	"qserver/internal/journal"
)

// Share replicates the marks, including those from the file, and enables events. It takes no lock to do so, and must
// return before any use of marks or events.
func (r *Recorder) Share(g *journal.Group) {
	for _, m := range r.Marks() {
		g.Marks.Add(m.entry())
	}
	r.shared = g
}

// entry returns the journal entry for m. It normalizes m, so that a round trip through the file does not change the
// key.
func (m Mark) entry() journal.Entry {
	m.At = m.At.UTC()
	// Replace invalid UTF-8, as encoding to JSON does.
	m.Text = string([]rune(m.Text))
	m.By = string([]rune(m.By))
	return entryOf(m.At, m)
}

func entryOf(at time.Time, v any) journal.Entry {
	value, _ := json.Marshal(v) // a current time and strings cannot fail
	return journal.Entry{Key: journal.Key(at.UnixMilli(), value), Value: value}
}

// newestFirst returns the decodable entries of j, newest first. The function `at` gives the time of an entry.
func newestFirst[T any](j *journal.Journal, at func(T) time.Time) (all []T) {
	for _, e := range j.Entries() {
		var v T
		if json.Unmarshal(e.Value, &v) == nil {
			all = append(all, v)
		}
	}
	slices.SortStableFunc(all, func(a, b T) int { return at(b).Compare(at(a)) })
	return all
}

// EventKind is what happened to a server.
type EventKind string

// The kinds of events.
const (
	Restart  EventKind = "restart"
	Election EventKind = "election" // it became the leader or the master
)

// Event is a chart annotation that a server adds itself. Unlike a Mark, it is never taken for a deploy.
type Event struct {
	At     time.Time
	Kind   EventKind
	Server string
}

// AddEvent records an event at the current time. It does nothing unless Share has been called.
func (r *Recorder) AddEvent(kind EventKind, server string) {
	if r.shared != nil {
		e := Event{time.Now().UTC(), kind, server}
		r.shared.Events.Add(entryOf(e.At, e))
	}
}

// Events returns the events of all servers, newest first.
func (r *Recorder) Events() []Event {
	if r.shared == nil {
		return nil
	}
	return newestFirst(r.shared.Events, func(e Event) time.Time { return e.At })
}
