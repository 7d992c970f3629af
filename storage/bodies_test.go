package storage_test

import (
	"bytes"
	"errors"
	"maps"
	"os"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"qserver/storage"
	"qserver/storage/datadir"
	"qserver/storage/offline"
	"qserver/storage/queue"
	"qserver/storage/schema"
	"qserver/storage/tree"
)

const largeSize = 5000

func wantSound(t *testing.T, dir string) {
	t.Helper()
	if report, err := offline.Check(dir, nil); err != nil || len(report.Problems) > 0 {
		t.Fatalf("check: %+v, %v", report.Problems, err)
	}
}

// After each step the store is closed, so that the next one finds the message in the tree.
func TestLargeBodyFollowsItsMessage(t *testing.T) { synctest.Test(t, testLargeBodyFollowsItsMessage) }

func testLargeBodyFollowsItsMessage(t *testing.T) {
	type step func(*storage.Store, *storage.Session) error
	a, b := strings.Repeat("a", largeSize), strings.Repeat("b", largeSize)
	enqueue := func(ttl time.Duration) step {
		return func(_ *storage.Store, c *storage.Session) error {
			_, err := c.Enqueue(q, storage.PutRequest{Body: []byte(a), Expire: time.Now().Add(ttl)})
			return err
		}
	}
	take := func(want string, then func(c *storage.Session, receipt uint64) error) step {
		return func(_ *storage.Store, c *storage.Session) error {
			d := reserve(t, c, storage.ReserveOptions{})
			if string(d.Body) != want {
				t.Fatalf("got %.20q, expected %.20q", d.Body, want)
			}
			return then(c, d.Receipt)
		}
	}
	replace := func(old, body string) step {
		return take(old, func(c *storage.Session, receipt uint64) error {
			return c.ReplaceBody(q, receipt, []byte(body), 0, time.Time{})
		})
	}
	move := func(state storage.MessageState, from, to string) step {
		return func(s *storage.Store, _ *storage.Session) error {
			_, err := storage.Move(s, state, from, to, nil, 1)
			return err
		}
	}
	bury := take(a, func(c *storage.Session, _ uint64) error {
		return c.Fail(q, storage.Pick{}, storage.Failure{How: queue.RetryNever})
	})
	idle := func(*storage.Store, *storage.Session) error {
		time.Sleep(time.Minute)
		return nil
	}
	// The days pass while the store is closed, because its timers would make them slow.
	closedBefore := map[string]time.Duration{"six days later": 6 * 24 * time.Hour, "a week later": 24 * time.Hour}
	dir := t.TempDir()
	for _, tt := range []struct {
		name string
		do   step
		body string // in the table Bodies afterwards
	}{
		{"enqueue", enqueue(9 * time.Hour), a},
		{"retry", take(a, func(c *storage.Session, _ uint64) error { return c.Release(q, storage.Pick{}, time.Hour) }), a},
		{"run now", move(storage.Delayed, "q", "q"), a},
		{"bury", bury, a},
		{"redrive", move(storage.Dead, "q", "other"), a},
		{"move back", move(storage.Ready, "other", "q"), a},
		{"replace", replace(a, b), b},
		{"replace with a small body", replace(b, "small"), ""},
		{"replace with a large body", replace("small", a), a},
		{"ack", take(a, func(c *storage.Session, _ uint64) error { return c.Ack(q, storage.Pick{}) }), ""},
		{"enqueue", enqueue(time.Hour), a},
		{"purge", func(s *storage.Store, _ *storage.Session) error {
			_, err := s.Purge(q)
			return errors.Join(err, s.Checkpoint(t.Context()))
		}, ""},
		{"enqueue and expire", func(s *storage.Store, c *storage.Session) error {
			err := errors.Join(enqueue(time.Hour)(s, c), c.Commit(), s.Checkpoint(t.Context()))
			time.Sleep(2 * time.Hour)
			return err
		}, a},
		{"six days later", idle, a},
		{"a week later", idle, ""},
		{"enqueue", enqueue(time.Hour), a},
		{"bury", bury, a},
		{"delete the dead letter", move(storage.Dead, "q", ""), ""},
	} {
		time.Sleep(closedBefore[tt.name])
		s := open(t, dir, storage.Options{})
		c := s.NewSession()
		noErrors(t, tt.do(s, c), c.Commit())
		c.Close()
		noErrors(t, s.Close())
		bodies := strings.Join(slices.Collect(maps.Values(storedRows(t, dir, schema.Bodies))), "")
		if bodies != tt.body {
			t.Fatalf("%s: the table has %d bytes, %.10q; expected %.10q", tt.name, len(bodies), bodies, tt.body)
		}
		for _, row := range storedRows(t, dir, schema.Messages) {
			if len(row) > 200 {
				t.Fatalf("%s: the message's row has %d bytes", tt.name, len(row))
			}
		}
		wantSound(t, dir)
	}
}

// The bodies of format 3 stay in their rows until those change.
func TestOldBodiesMoveOutWithTheirRows(t *testing.T) {
	dir := recorded(t, "bodies-3", t.TempDir()) // ten jobs of largeSize
	format3 := tree.Options{Tables: schema.Specs()[:schema.Bodies]}
	_, err := tree.Check(datadir.TreePath(dir), format3, nil, nil)
	noErrors(t, err)

	s := open(t, dir, storage.Options{})
	c := s.NewSession()
	reserve(t, c, storage.ReserveOptions{})
	noErrors(t, c.Release(q, storage.Pick{}, time.Hour), c.Commit())
	c.Close()
	noErrors(t, s.Close())
	if n := len(storedRows(t, dir, schema.Bodies)); n != 1 {
		t.Errorf("%d bodies are apart, expected that of the retry", n)
	}
	if _, err := tree.Check(datadir.TreePath(dir), format3, nil, nil); !errors.Is(err, tree.ErrNewerFormat) {
		t.Errorf("a format 3 build gets %v", err)
	}
	wantSound(t, dir)

	s = open(t, dir, storage.Options{})
	_, err = storage.Move(s, storage.Delayed, "q", "q", nil, 1)
	noErrors(t, err)
	wantInOrder(t, drain(t, s, "q"), 10)
	noErrors(t, s.Close())
	wantSound(t, dir)
}

func TestCheckAndRepairOfUnmatchedBodies(t *testing.T) {
	const n = 10
	key := func(id uint64) []byte { return schema.AppendBodyKey(nil, id) }
	for name, tt := range map[string]struct {
		corruption func(*tree.Tx) error
		problem    string
		left       int
	}{
		"missing":    {func(tx *tree.Tx) error { return tx.Discard(schema.Bodies, key(4)) }, "are missing, starting with message 4", n - 1},
		"wrong size": {func(tx *tree.Tx) error { return tx.Put(schema.Bodies, key(4), []byte("x")) }, "are missing, starting with message 4", n - 1},
		"orphan":     {func(tx *tree.Tx) error { return tx.Put(schema.Bodies, key(99), []byte("x")) }, "no message, starting with that of message 99", n},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			s := open(t, dir, storage.Options{})
			putMany(t, s, "q", n, largeSize)
			noErrors(t, s.Close())
			tr, err := tree.Open(datadir.TreePath(dir), tree.Options{Tables: schema.Specs()})
			noErrors(t, err)
			noErrors(t, tr.Update(tt.corruption), tr.Close())

			report, err := offline.Check(dir, nil)
			if err != nil || len(report.Problems) == 0 || !strings.Contains(report.Problems[0].What, tt.problem) {
				t.Fatalf("check: %+v, %v", report.Problems, err)
			}
			snapshot, err := offline.CheckSnapshot(t.Context(), datadir.TreePath(dir), nil)
			if err != nil || !snapshot.Lossy || snapshot.Queues[0].Items != int64(tt.left) {
				t.Errorf("as a snapshot: %+v, %v", snapshot, err)
			}
			_, err = offline.Repair(dir, false, nil, nil)
			noErrors(t, err)
			wantSound(t, dir)
			if got, damaged := drainPast(t, open(t, dir, storage.Options{})); got != tt.left || damaged != 0 {
				t.Errorf("%d messages and %d errors after the repair, expected %d and none", got, damaged, tt.left)
			}
		})
	}
}

// A body can stay in the tree's file until its neighbors are deleted too.
func TestDefragDropsDeletedBodies(t *testing.T) {
	dir := t.TempDir()
	s := open(t, dir, storage.Options{})
	putMany(t, s, "q", 20, largeSize)
	noErrors(t, s.Checkpoint(t.Context()))
	_, err := storage.Move(s, storage.Ready, "q", "", []uint64{8}, 1)
	noErrors(t, err, s.Close())
	_, _, err = offline.Defrag(dir, nil)
	noErrors(t, err)
	file, err := os.ReadFile(datadir.TreePath(dir))
	noErrors(t, err)
	if deleted, live := bytes.Contains(file, []byte("m7 x")), bytes.Contains(file, []byte("m8 x")); deleted || !live {
		t.Errorf("the file has the deleted body: %v, and its neighbor: %v", deleted, live)
	}
	wantSound(t, dir)
}
