package journal

import (
	"fmt"
	"net/http"
	"testing"

	"qserver/storage"
)

// limitedStore refuses entries while err is set.
type limitedStore struct {
	*storage.Store
	err error
}

func (s *limitedStore) AddToJournal(name string, limit int, e Entry) error {
	if s.err != nil {
		return s.err
	}
	return s.Store.AddToJournal(name, limit, e)
}

func openStore(t *testing.T, refusal error) *limitedStore {
	s, err := storage.Open(t.TempDir(), storage.Options{SegmentBytes: 1 << 20})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { s.Close() })
	return &limitedStore{s, refusal}
}

func entry(i int) Entry { return Entry{Key: Key(int64(i), nil), Value: fmt.Append(nil, i)} }

func wantEntries(t *testing.T, got []Entry, first, n int) {
	t.Helper()
	if len(got) != n || got[0].Key != entry(first).Key || got[n-1].Key != entry(first+n-1).Key {
		t.Fatalf("got %s, want %d entries from %d", got, n, first)
	}
}

func TestJournalsKeepTheirNewestEntries(t *testing.T) {
	for _, refusal := range []error{nil, storage.ErrDiskFull, storage.ErrReadOnly, storage.ErrOldFormat} {
		st, noLeader := openStore(t, refusal), func() http.Handler { return nil }
		g := NewGroup(st)
		g.Marks.Add(entry(0))
		for i := range 2000 {
			g.Events.Add(entry(i * 7 % 1000)) // unordered, and each twice
		}
		if n := len(g.Events.pending); n > 400 {
			t.Errorf("%d entries are pending", n)
		}
		g.Publish(t.Context(), noLeader)
		wantEntries(t, g.Events.Entries(), 800, 200)
		st.err = nil
		g.Publish(t.Context(), noLeader)
		wantEntries(t, st.Journal("events"), 800, 200)
		wantEntries(t, st.Journal("marks"), 0, 1)
	}
}

func TestFollowerForwardsItsEntries(t *testing.T) {
	leader, follower := NewGroup(openStore(t, nil)), NewGroup(openStore(t, storage.ErrReadOnly))
	for i := range 2 {
		follower.Audit.Add(entry(i))
		follower.Publish(t.Context(), func() http.Handler { return leader })
	}
	wantEntries(t, leader.Audit.Entries(), 0, 2)
}
