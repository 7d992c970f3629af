package storage

import (
	"testing"
	"time"
)

func TestDeprecatedWaysToRelease(t *testing.T) {
	name := []byte("q")
	for _, c := range []struct {
		name           string
		release        func(*Session) error
		ready, delayed int64
	}{
		{"GiveBack", func(s *Session) error { s.GiveBack(name); return nil }, 1, 0},
		{"Backoff", func(s *Session) error { return s.Backoff(name, Pick{}, time.Hour) }, 0, 1},
		{"Backoff without a delay", func(s *Session) error { return s.Backoff(name, Pick{}, 0) }, 1, 0},
	} {
		t.Run(c.name, func(t *testing.T) {
			store, err := Open(t.TempDir(), Options{})
			if err != nil {
				t.Fatal(err)
			}
			defer store.Close()
			s := store.NewSession()
			defer s.Close()
			if _, err := s.Enqueue(name, PutRequest{Body: []byte("job")}); err != nil {
				t.Fatal(err)
			}
			if _, ok, err := s.Reserve(name, ReserveOptions{}); !ok {
				t.Fatalf("nothing reserved: %v", err)
			}
			if err := c.release(s); err != nil {
				t.Fatal(err)
			}
			if err := s.CommitRound(); err != nil || s.AwaitsSync() {
				t.Fatalf("not committed: %v", err)
			}
			if q, _ := store.Queue(name); q.Ready != c.ready || q.Delayed != c.delayed || q.Returned != 1 {
				t.Errorf("queue %s: got %+v, want %d ready, %d delayed and 1 returned", name, q, c.ready, c.delayed)
			}
		})
	}
}
