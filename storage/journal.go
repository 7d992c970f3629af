package storage

import "qserver/storage/queue"

// JournalEntry belongs to a journal: a named, replicated set that keeps the entries with the greatest keys. Value must
// not be modified.
type JournalEntry struct {
	Key   string `json:"Key"`
	Value []byte `json:"Value"`
}

const (
	maxJournalKey   = 200
	maxJournalValue = 32 << 10
)

// journalPrefix returns the prefix of the named journal's keys in the admin state.
func journalPrefix(name string) string { return "journal/" + name + "/" }

// Journal returns the entries of a journal in key order.
func (s *Store) Journal(name string) (entries []JournalEntry) {
	s.indexMu.Lock()
	defer s.indexMu.Unlock()

	for key, value := range s.ix.AdminRange(journalPrefix(name)) {
		entries = append(entries, JournalEntry{Key: key, Value: value})
	}
	return entries
}

// JournalVersion returns a number that changes whenever a journal may have changed.
func (s *Store) JournalVersion() uint64 {
	s.indexMu.Lock()
	defer s.indexMu.Unlock()
	return s.ix.AdminVersion()
}

// AddToJournal adds an entry to the named journal, unless its key exists. A journal is a bounded list sorted by key,
// such as the audit trail. If it already has limit entries, the one with the smallest key is evicted.
//
// It never blocks: the change is committed to the update log in the background, or by CommitJournals. It fails on a
// slave, and when the update log has no space.
func (s *Store) AddToJournal(name string, limit int, entry JournalEntry) error {
	// Journals are stored in the admin state, a replicated key-value map, each under its own key prefix.
	prefix := journalPrefix(name)
	key := prefix + entry.Key
	if len(key) > maxJournalKey || len(entry.Value) > maxJournalValue {
		return ErrTooLarge
	}

	s.indexMu.Lock()
	defer s.indexMu.Unlock()

	if err := s.checkAcceptsChangesLocked(); err != nil {
		return err
	}
	if s.ix.Admin(key) != nil { // the key exists
		return nil
	}

	// The update log needs space for the value and two keys: those of the new entry and of an evicted one.
	logBytes := int64(len(entry.Value) + 2*maxJournalKey)
	if s.admission.diskFull.Load() || !s.admission.logFitsBodyLocked(logBytes) {
		return ErrDiskFull
	}

	entries, firstKey := s.countJournalLocked(prefix)
	if entries >= limit {
		// An entry that sorts before all others would itself be the one to evict.
		if entry.Key < firstKey {
			return nil
		}
		s.setAdminStateLocked(prefix+firstKey, nil) // deletes the entry
	}

	s.setAdminStateLocked(key, entry.Value)
	s.wakeTimekeeper.notify() // the timekeeper is the background goroutine that commits the change
	return nil
}

// countJournalLocked returns the number of entries in the journal with this prefix, and the smallest key.
func (s *Store) countJournalLocked(prefix string) (entries int, firstKey string) {
	for key := range s.ix.AdminRange(prefix) {
		entries++
		if entries == 1 {
			firstKey = key
		}
	}
	return entries, firstKey
}

// CommitJournals waits until the entries added so far are as durable as a change of settings.
func (s *Store) CommitJournals() error { return s.commitAdmin() }

// setAdminStateLocked sets a key of the admin state, the replicated key-value map for actions and journals. A nil value
// deletes the key. It stages a system record.
func (s *Store) setAdminStateLocked(key string, value []byte) {
	op := s.ix.ProposeAdmin(key, value)
	s.stageSystemLocked(&op)
}

// commitAdmin commits all staged records, with an fsync if a change of settings would get one.
func (s *Store) commitAdmin() error {
	if err := s.flush(); err != nil {
		return err
	}
	if !s.mustSync(queue.KindSettings) {
		return nil
	}

	waiter := commitWaiter{syncUpTo: s.applied.Load(), wake: make(chan struct{}, 1)}
	return s.commit(&waiter)
}
