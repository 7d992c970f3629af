package storage_test

import (
	"testing"
	"testing/synctest"
	"time"

	"qserver/e2e/support/testshape"
	"qserver/storage"
)

// A read behind many expired messages does a bounded amount of work, and the live message still arrives.
func TestReadsBehindExpiredMessages(t *testing.T) {
	for _, tt := range []struct {
		name          string
		n, size, most int64 // most: messages that one read may skip
		cold          bool
	}{
		{"in memory", 15_000, 1, 4000, false},
		{"in the tree", 15_000, 1, 4000, true},
		{"large", 100, 400 << 10, 30, true},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := behindExpired(t, tt.n, tt.size, tt.cold)
				c, before := s.NewSession(), storage.Staged(s)
				wantBounded := func(what string, found bool, err error) {
					t.Helper()
					if skipped := int64(storage.Staged(s) - before); found || err != nil || skipped > tt.most {
						t.Fatalf("%s: found %v, %v after skipping %d messages", what, found, err, skipped)
					}
					before = storage.Staged(s)
				}
				_, found, err := c.Reserve(q, storage.ReserveOptions{})
				wantBounded("reserve", found, err)
				_, found, err = c.Peek(q)
				wantBounded("peek", found, err)
				w, _ := wait(c, storage.ReserveOptions{})
				wantBounded("wait", w.Done(), nil)
				storage.StartBackground(s)
				synctest.Wait()
				if _, d, _, err := w.Take(); string(d.Body) != "live" || err != nil {
					t.Fatalf("the waiter got %d bytes, %v", len(d.Body), err)
				}
				wantCounts(t, s, "q", 1, 0, 1)
			})
		})
	}
}

func TestFewExpiredMessagesCauseNoMiss(t *testing.T) {
	for _, cold := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			if body, _ := get(t, behindExpired(t, 2000, 1, cold).NewSession(), "q"); body != "live" {
				t.Errorf("cold %v: got %q", cold, body)
			}
		})
	}
}

// behindExpired returns a store without background work, whose queue q has n expired messages and then a live one.
func behindExpired(t *testing.T, n, size int64, cold bool) *storage.Store {
	dir, o := t.TempDir(), storage.Options{Sync: storage.SyncNever, SegmentBytes: 4 << 20, MinFreeDisk: 1}
	s := openManual(t, dir, o)
	c, p := s.NewSession(), storage.PutRequest{Body: make([]byte, size), Expire: time.Now().Add(time.Second)}
	for range n {
		_, err := c.Enqueue(q, testshape.Apply(p))
		noErrors(t, err)
	}
	put(t, c, "q", "live")
	if cold {
		noErrors(t, s.Close())
		s = openManual(t, dir, o)
	}
	time.Sleep(time.Second)
	return s
}
