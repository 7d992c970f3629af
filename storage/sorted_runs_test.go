package storage_test

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"testing"
	"time"

	"qserver/e2e/support/testshape"
	"qserver/storage"
	"qserver/storage/datadir"
	"qserver/storage/offline"
	"qserver/storage/queue"
	"qserver/storage/schema"
	"qserver/storage/tree"
)

func TestSnapshotOmitsOnlyTheCorruptMessage(t *testing.T) {
	const n = 100
	for _, size := range []int{100, 5000} {
		dir, slave := t.TempDir(), t.TempDir()
		s := open(t, dir, storage.Options{})
		putMany(t, s, "q", n, size)
		noErrors(t, s.Close())
		flip(t, datadir.TreePath(dir), "m50 ")

		s = open(t, dir, storage.Options{})
		path, err := s.WriteSnapshot("", func(_, _ int64) error { return nil })
		part := storage.IncomingPart(slave)
		noErrors(t, err, os.MkdirAll(filepath.Dir(part), 0o700), os.Rename(path, part), s.Close())
		_, err = storage.PrepareSnapshot(slave, [16]byte{1}, "", nil)
		noErrors(t, err)
		if _, _, err = offline.Defrag(dir, nil); !errors.Is(err, storage.ErrCorrupt) {
			t.Errorf("size %d: got %v from Defrag, want ErrCorrupt", size, err)
		}

		s = open(t, slave, storage.Options{})
		if got, damaged := drainPast(t, s); got != n-1 || damaged != 1 {
			t.Errorf("size %d: %d messages and %d errors, want %d and 1", size, got, damaged, n-1)
		}
		noErrors(t, s.Close())
		if report, err := offline.Check(slave, nil); err != nil || len(report.Problems) == 0 {
			t.Errorf("size %d: check does not report the loss: %v", size, err)
		}
	}
}

// storedRows returns a table of a closed store.
func storedRows(t *testing.T, dir string, table int) map[string]string {
	t.Helper()
	rows := make(map[string]string)
	_, err := tree.Check(datadir.TreePath(dir), tree.Options{Tables: schema.Specs()}, nil, func(in int, key, value []byte) error {
		if in == table {
			rows[string(key)] = string(value)
		}
		return nil
	})
	noErrors(t, err)
	return rows
}

// After each step in the life of a message, all its earlier rows reappear and its timers are lost.
func TestRepairKeepsTheLatestRowOfAMessage(t *testing.T) {
	type step func(*storage.Store, *storage.Session) error
	move := func(state storage.MessageState, from, to string) step {
		return func(s *storage.Store, _ *storage.Session) error {
			_, err := storage.Move(s, state, from, to, nil, 1)
			return err
		}
	}
	dir, history := t.TempDir(), make(map[string]string)
	for i, step := range []step{
		func(_ *storage.Store, c *storage.Session) error {
			_, err := c.Enqueue(q, testshape.Apply(storage.PutRequest{Body: []byte("job"), Expire: time.Now().Add(9 * time.Hour)}))
			return err
		},
		func(_ *storage.Store, c *storage.Session) error {
			reserve(t, c, storage.ReserveOptions{})
			return c.Release(q, storage.Pick{}, time.Hour)
		},
		move(storage.Delayed, "q", "q"),
		func(_ *storage.Store, c *storage.Session) error {
			reserve(t, c, storage.ReserveOptions{})
			return c.Fail(q, storage.Pick{}, storage.Failure{How: queue.RetryNever})
		},
		move(storage.Dead, "q", "other"),
	} {
		s := open(t, dir, storage.Options{})
		c := s.NewSession()
		noErrors(t, step(s, c), c.Commit())
		c.Close()
		noErrors(t, s.Close())
		messages, times := storedRows(t, dir, schema.Messages), storedRows(t, dir, schema.Times)
		maps.Copy(history, messages)

		tr, err := tree.Open(datadir.TreePath(dir), tree.Options{Tables: schema.Specs()})
		noErrors(t, err)
		noErrors(t, tr.Update(func(tx *tree.Tx) (err error) {
			for key, value := range history {
				err = errors.Join(err, tx.Put(schema.Messages, []byte(key), []byte(value)))
			}
			for key := range times {
				if i > 0 { // before that, there is no second row to start a repair
					err = errors.Join(err, tx.Discard(schema.Times, []byte(key)))
				}
			}
			return err
		}), tr.Close())
		_, err = offline.Repair(dir, false, nil, nil)
		noErrors(t, err)
		if got := storedRows(t, dir, schema.Messages); !maps.Equal(got, messages) {
			t.Fatalf("step %d: messages %x, want %x", i, got, messages)
		}
		if got := storedRows(t, dir, schema.Times); !maps.Equal(got, times) {
			t.Fatalf("step %d: times %x, want %x", i, got, times)
		}
		if report, err := offline.Check(dir, nil); err != nil || len(report.Problems) > 0 {
			t.Fatalf("step %d: %+v, %v", i, report.Problems, err)
		}
	}
	if len(history) != 4 {
		t.Errorf("the message had %d keys, want 4", len(history))
	}
}

func TestGetSkipsBoundedNumberOfPurgedRows(t *testing.T) {
	for _, tt := range []struct {
		purged, misses int
		wait           bool
	}{{purged: 20}, {purged: 80, misses: 2}, {purged: 80, wait: true}} {
		t.Run(fmt.Sprint(tt), func(t *testing.T) {
			dir, o := t.TempDir(), dedupOptions()
			s := openManual(t, dir, o)
			putMany(t, s, "q", tt.purged, 300)
			noErrors(t, s.Checkpoint(t.Context()))
			c := s.NewSession()
			_, err := s.Purge(q)
			putReq(t, c, "q", storage.PutRequest{Body: []byte("live"), Priority: storage.DefaultPriority})
			noErrors(t, err, storage.Abandon(s))

			s = openManual(t, dir, o)    // replays the purge, but does not sweep yet
			storage.SetSkipBytes(s, 800) // two rows
			c = s.NewSession()
			defer c.Close()
			if tt.wait {
				w, _ := wait(c, storage.ReserveOptions{})
				waitFor(t, "the live message", func() bool { return storage.RunTimers(s) == nil && w.Done() })
				if _, d, _, err := w.Take(); err != nil || string(d.Body) != "live" {
					t.Fatalf("Take: got %q, %v, want live", d.Body, err)
				}
				return
			}
			for i := range tt.misses + 1 {
				if body, ok := get(t, c, "q"); ok != (i == tt.misses) || ok && body != "live" {
					t.Fatalf("get %d returned %q", i, body)
				}
			}
		})
	}
}
