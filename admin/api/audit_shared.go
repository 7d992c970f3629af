package api

import (
	"cmp"
	"encoding/json"
	"slices"

	"qserver/admin/journal"
	"qserver/internal/apitypes"
)

// auditEntry is a line of the audit file.
type auditEntry struct {
	apitypes.Change
	ID    string `json:"id,omitempty"`    // its key in the journal
	Local bool   `json:"local,omitempty"` // it is not replicated

	number int64 // in order of arrival at this server, from 1
}

func (e *auditEntry) journalEntry() journal.Entry {
	return journal.Entry{Key: e.ID, Value: marshal(e.Change)}
}

func olderFirst(a, b *auditEntry) int { return cmp.Compare(a.AtMS, b.AtMS) }

// Share replicates the newest entries, including those from the file. Call it before any other method.
func (a *Audit) Share(auditJournal *journal.Journal) {
	a.journal = auditJournal

	isLocal := func(entry *auditEntry) bool { return entry.Local }
	shared := slices.DeleteFunc(slices.Clone(a.recent), isLocal)

	excess := max(0, len(shared)-auditJournal.Limit)
	for _, entry := range shared[excess:] {
		auditJournal.Add(entry.journalEntry())
	}
}

// Sync appends the new entries of other servers to the file. It takes a.mu and a.writing, so the caller must hold
// neither.
func (a *Audit) Sync() {
	a.entries() // imports the journal's new entries
	a.flush()
}

// entries imports any new journal entries, and returns the entries of all servers, oldest first, and the highest number
// among them. It takes a.mu. The caller may read the slice without the lock, but must not modify it.
func (a *Audit) entries() (all []*auditEntry, count int64) {
	a.mu.Lock()
	defer a.mu.Unlock()

	if a.journal != nil {
		if version := a.journal.Version(); version != a.version {
			a.version = version
			a.importLocked()
		}
	}

	return a.recent, a.count
}

// importLocked adds the entries that have appeared in the journal since the last call, except those already in memory.
// The caller must hold a.mu.
func (a *Audit) importLocked() {
	journalEntries := a.journal.Entries()
	newKeys := a.markSeenLocked(journalEntries)
	if len(newKeys) == 0 {
		return
	}

	// Readers may still hold the old slice, so extend and sort a copy.
	a.recent = slices.Clone(a.recent)
	for _, source := range journalEntries {
		if !newKeys[source.Key] {
			continue
		}

		entry := &auditEntry{ID: source.Key}
		if err := json.Unmarshal(source.Value, &entry.Change); err != nil {
			continue
		}

		a.keepLocked(entry)
		a.unwritten = append(a.unwritten, entry)
	}

	slices.SortStableFunc(a.recent, olderFirst)
}

// markSeenLocked replaces a.seen with the keys of journalEntries. It returns those that were neither seen before nor
// are in memory.
func (a *Audit) markSeenLocked(journalEntries []journal.Entry) map[string]bool {
	seen := make(map[string]bool)
	newKeys := make(map[string]bool)
	for _, entry := range journalEntries {
		seen[entry.Key] = true
		if !a.seen[entry.Key] {
			newKeys[entry.Key] = true
		}
	}
	a.seen = seen

	// Drop the entries that are already in memory. They are usually recent, so search from the end.
	for i := len(a.recent) - 1; i >= 0 && len(newKeys) > 0; i-- {
		delete(newKeys, a.recent[i].ID)
	}
	return newKeys
}
