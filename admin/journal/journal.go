// Package journal shares audit entries, marks, logouts and the time of the last backup among servers, through the
// store's replicated journals.
//
// Adding an entry never blocks or fails. An entry that the store cannot take stays pending in memory, and is retried or forwarded to the
// cluster's leader. Keys are unique, so a retry is harmless, and a server can offer the entries of its own files again after a restart.
//
// A [Group] holds each [Journal] of a server. Start reading at [Journal.Add] and [Group.Publish].
package journal

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"qserver/storage"
)

// Store is the part of *storage.Store that holds journals.
type Store interface {
	Journal(name string) []Entry
	JournalVersion() uint64
	AddToJournal(name string, limit int, e Entry) error
	CommitJournals() error
}

// Entry is a JSON value under a key made by Key.
type Entry = storage.JournalEntry

// Key returns a key that sorts by time. identity distinguishes the entries of one millisecond.
func Key(unixMS int64, identity []byte) string {
	hash := sha256.Sum256(identity)
	return fmt.Sprintf("%013d-%.8x", unixMS, hash) // the zero-padded time, and the hash's first 8 bytes in hex
}

// Group is the journals of one server. Each has its own limit, so none can evict the entries of another.
type Group struct {
	Audit, Marks, Events, Logouts, Backups *Journal
}

// MaxLogouts is the limit of Group.Logouts. It must be the same on all nodes.
const MaxLogouts = 1000

// NewGroup returns the journals of a store.
func NewGroup(store Store) *Group {
	open := func(name string, limit int) *Journal {
		return &Journal{Limit: limit, name: name, store: store, pending: make(map[string][]byte)}
	}

	return &Group{
		Audit:   open("audit", 1000),
		Marks:   open("marks", 200),
		Events:  open("events", 200),
		Logouts: open("logouts", MaxLogouts),
		Backups: open("backups", 1),
	}
}

// all lists the journals in the order of their introduction, because a leader of an older release refuses the later
// ones, and Publish stops at the first refusal.
func (g *Group) all() []*Journal { return []*Journal{g.Audit, g.Marks, g.Events, g.Logouts, g.Backups} }

// Publish retries the entries that could not be stored earlier. It skips those that are too large. At any other error
// it stops, and leaves the rest for the next call. leader returns a proxy to the cluster's leader, or nil if there is
// none to forward to.
func (g *Group) Publish(ctx context.Context, leader func() http.Handler) {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()

	for _, journal := range g.all() {
		for _, entry := range journal.unpublished() {
			err := journal.publish(entry)
			if errors.Is(err, storage.ErrReadOnly) { // this server is not the leader
				err = forward(ctx, leader(), journal.name, entry)
			}
			if err != nil && !errors.Is(err, storage.ErrTooLarge) {
				return
			}
		}
	}
}

// Journal is a replicated journal plus this server's pending entries. It is safe for concurrent use.
//
// Journal.mu guards the pending entries. Except for mergeAndTrimLocked, the methods take it as needed. The store does
// its own locking and is also called under Journal.mu, so callers must not hold the store's locks.
type Journal struct {
	Limit int // how many entries are kept; read-only

	name  string
	store Store

	mu      sync.Mutex
	pending map[string][]byte
}

// Version changes whenever entries may have arrived from other servers.
func (j *Journal) Version() uint64 { return j.store.JournalVersion() }

// publish adds an entry to the replicated journal in this server's store.
func (j *Journal) publish(entry Entry) error { return j.store.AddToJournal(j.name, j.Limit, entry) }

// Add writes an entry to the replicated store, and reports whether that succeeded. If not, the entry waits in j.pending
// for Group.Publish to retry it.
func (j *Journal) Add(entry Entry) (published bool) {
	if err := j.publish(entry); err == nil {
		return true
	}

	j.mu.Lock()
	defer j.mu.Unlock()

	j.pending[entry.Key] = entry.Value

	// Bound the memory. Trimming sorts all entries, so let twice the limit gather first.
	if len(j.pending) > 2*j.Limit {
		j.mergeAndTrimLocked()
	}

	return false
}

// Commit waits until the published entries are durable.
func (j *Journal) Commit() error { return j.store.CommitJournals() }

// Entries returns the newest entries, oldest first.
func (j *Journal) Entries() []Entry {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.mergeAndTrimLocked()
}

// mergeAndTrimLocked returns the newest j.Limit of the stored and pending entries, oldest first. It also drops the
// pending entries that were replicated or are too old. The caller holds j.mu.
func (j *Journal) mergeAndTrimLocked() []Entry {
	all := j.store.Journal(j.name)
	for _, entry := range all {
		delete(j.pending, entry.Key)
	}

	for key, value := range j.pending {
		all = append(all, Entry{Key: key, Value: value})
	}
	slices.SortFunc(all, func(a, b Entry) int { return strings.Compare(a.Key, b.Key) })

	excess := max(0, len(all)-j.Limit)
	all = all[excess:]

	tooOld := func(key string, _ []byte) bool { return key < all[0].Key } // keys sort by time
	maps.DeleteFunc(j.pending, tooOld)
	return all
}

// unpublished returns the entries that are still pending, oldest first.
func (j *Journal) unpublished() []Entry {
	j.mu.Lock()
	defer j.mu.Unlock()

	if len(j.pending) == 0 {
		return nil
	}

	entries := j.mergeAndTrimLocked()
	isPublished := func(entry Entry) bool { return j.pending[entry.Key] == nil }
	return slices.DeleteFunc(entries, isPublished)
}
