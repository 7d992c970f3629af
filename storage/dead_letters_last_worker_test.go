package storage_test

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"qserver/storage"
)

func TestDeadLetterKeepsItsLastWorker(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		must := func(err error) {
			t.Helper()
			if err != nil {
				t.Fatal(err)
			}
		}
		q, dir, o := []byte("q"), t.TempDir(), storage.Options{}
		s := open(t, dir, o)
		wantWorker := func(id uint64, want string) {
			t.Helper()
			if m, err := s.Message(q, id, 1); err != nil || m.State != storage.Dead || m.LastWorker != want {
				t.Errorf("got %+v, %v; want a dead letter of %q", m, err, want)
			}
		}
		set(t, s, "q", "max_deliveries=1")
		var ids []uint64
		for _, end := range []func(*storage.Session) error{
			func(c *storage.Session) error { return c.Fail(q, storage.Pick{}, storage.Failure{}) },
			func(c *storage.Session) error { return c.Touch(q, storage.Pick{}, time.Second) }, // lapses after the session
			func(*storage.Session) error { return nil },
		} {
			c := s.NewSession()
			must(c.SetName("web-1"))
			ids = append(ids, put(t, c, "q", "x"))
			reserve(t, c, storage.ReserveOptions{})
			must(errors.Join(end(c), c.Commit()))
			c.Close()
			time.Sleep(2 * time.Second)
		}
		must(s.Close())
		s = open(t, dir, o)
		for _, id := range ids {
			wantWorker(id, "web-1")
		}

		// After a redrive the message is live, and its next death is not the first worker's.
		c := s.NewSession()
		defer c.Close()
		_, err := c.Kick(q, 1)
		must(err)
		if err := c.DeleteDead(q, ids[0]); !errors.Is(err, storage.ErrNotFound) {
			t.Errorf("DeleteDead of a redriven message: got %v", err)
		}
		reserve(t, c, storage.ReserveOptions{})
		must(c.Fail(q, storage.Pick{}, storage.Failure{}))
		wantWorker(ids[0], "")
		must(c.DeleteDead(q, ids[0]))
		if st, _ := s.Queue(q); st.Dead != 2 {
			t.Errorf("got %d dead letters, want 2", st.Dead)
		}
	})
}
