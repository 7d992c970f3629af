package history

import (
	"encoding/json"
	"slices"
	"time"

	"qserver/admin/journal"
)

// Share replicates the marks, including those from the file, and enables events. It takes no lock to do so, and must
// return before any use of marks or events.
func (r *Recorder) Share(journals *journal.Group) {
	for _, local := range r.Marks() {
		journals.Marks.Add(local.entry())
	}
	r.shared = journals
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

// entryOf encodes a mark or event as a journal entry, whose key is derived from its time and content.
func entryOf(at time.Time, annotation any) journal.Entry {
	value, _ := json.Marshal(annotation) // a current time and strings cannot fail
	key := journal.Key(at.UnixMilli(), value)
	return journal.Entry{Key: key, Value: value}
}

// newestFirst decodes the JSON entries of a journal, and sorts them by timeOf, newest first. It skips those that it
// cannot decode.
func newestFirst[T any](source *journal.Journal, timeOf func(T) time.Time) (items []T) {
	for _, entry := range source.Entries() {
		var item T
		if err := json.Unmarshal(entry.Value, &item); err != nil {
			continue
		}
		items = append(items, item)
	}

	slices.SortStableFunc(items, func(a, b T) int { return timeOf(b).Compare(timeOf(a)) })
	return items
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
	At     time.Time `json:"At"`
	Kind   EventKind `json:"Kind"`
	Server string    `json:"Server"`
}

// AddEvent records an event at the current time. It does nothing unless Share has been called.
func (r *Recorder) AddEvent(kind EventKind, server string) {
	if r.shared == nil {
		return
	}

	event := Event{At: time.Now().UTC(), Kind: kind, Server: server}
	r.shared.Events.Add(entryOf(event.At, event))
}

// Events returns the events of all servers, newest first.
func (r *Recorder) Events() []Event {
	if r.shared == nil {
		return nil
	}
	return newestFirst(r.shared.Events, func(event Event) time.Time { return event.At })
}
