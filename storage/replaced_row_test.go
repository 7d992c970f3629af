package storage_test

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"qserver/storage"
)

// A checkpoint's batch can end between a message and its replacement. The row that it writes must not bring back the old expiry or body.
func TestRowFromBeforeAReplacementIsIgnored(t *testing.T) {
	replacements := map[string]func(t *testing.T, c *storage.Session, expire time.Time){
		"by key": func(t *testing.T, c *storage.Session, expire time.Time) {
			putReq(t, c, "q", storage.PutRequest{Key: "a", Body: []byte("new"), Expire: expire})
		},
		"by receipt": func(t *testing.T, c *storage.Session, expire time.Time) {
			noErrors(t, c.ReplaceBody(q, reserve(t, c, storage.ReserveOptions{}).Receipt, []byte("new"), 0, expire), c.Commit())
		},
	}
	readers := map[string]func(s *storage.Store, id uint64) error{
		"timer": func(s *storage.Store, _ uint64) error { return storage.RunTimers(s) },
		"move": func(s *storage.Store, id uint64) error {
			_, err := storage.Move(s, storage.Ready, "q", "other", []uint64{id}, 1)
			return err
		},
	}
	for how, replace := range replacements {
		for reader, readRow := range readers {
			t.Run(how+","+reader, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					o := dedupOptions()
					o.Window = 1
					s := openManual(t, t.TempDir(), o)
					c := s.NewSession()
					put(t, c, "q", "fills the window")
					id := putReq(t, c, "q", storage.PutRequest{Key: "a", Body: []byte("old"), Expire: time.Now().Add(time.Second)})
					replace(t, c, time.Now().Add(time.Hour))
					noErrors(t, storage.CheckpointAround(s, 1, func() error { return nil }), readRow(s, id), s.Checkpoint(t.Context()))
					time.Sleep(time.Minute)
					noErrors(t, storage.RunTimers(s))
					if got := append(drain(t, s, "other"), drain(t, s, "q")...); !slices.Equal(got, []string{"new", "fills the window"}) {
						t.Fatalf("drained %q, want %q and %q", got, "new", "fills the window")
					}
				})
			})
		}
	}
}
