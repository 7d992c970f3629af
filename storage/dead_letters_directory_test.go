package storage_test

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"qserver/storage"
	"qserver/storage/offline"
	"qserver/storage/queue"
	"qserver/storage/schema"
	"qserver/storage/tree"
)

func write(t *testing.T, s *storage.Store, op queue.Op, body string) (lsn uint64) {
	t.Helper()
	if err := storage.Write(s, &op, []byte(body)); err != nil {
		t.Fatal(err)
	}
	return op.LSN
}

// folderWithDead makes a folder where one of three messages is a dead letter, one came back, into another queue, and one is deleted. Records
// from the step `saved` on are in the log only.
func folderWithDead(t *testing.T, saved int) (dir string) {
	t.Helper()
	dir = t.TempDir()
	s, err := storage.OpenPassive(dir, storage.Options{MinFreeDisk: 1})
	if err != nil {
		t.Fatal(err)
	}
	c := s.NewSession()
	put(t, c, "to", "x")
	var died [4]uint64
	steps := []func(){}
	for id := range uint64(3) {
		steps = append(steps, func() { put(t, c, "q", "x") }, func() {
			died[id] = write(t, s, queue.Op{Kind: queue.KindBury, Queue: 2, ID: id + 2, Pri: 1024, Size: 1, Count: 1,
				More: &queue.Fields{Died: 1, ErrorClass: id, Error: []byte("e"), ErrorClassText: []byte("e")}}, "")
		})
	}
	steps = append(steps, func() {
		write(t, s, queue.Op{Kind: queue.KindRedrive, Queue: 1, From: 2, ID: 2, Pri: 1024, Enqueued: 1, DiedAt: died[0], More: &queue.Fields{Stamp: 5}}, "x")
	}, func() {
		write(t, s, queue.Op{Kind: queue.KindDiscard, Reason: queue.Deleted, Queue: 2, ID: 3, DiedAt: died[1], ErrorClass: 1}, "")
	})
	for i, step := range steps {
		if i == saved {
			if err := s.Checkpoint(t.Context()); err != nil {
				t.Fatal(err)
			}
		}
		step()
	}
	if err := storage.Abandon(s); err != nil {
		t.Fatal(err)
	}
	return dir
}

func wantDead(t *testing.T, dir, when string) {
	t.Helper()
	rep, err := offline.Check(dir, nil)
	if err != nil || len(rep.Problems) > 0 {
		t.Fatalf("check %s: got %+v, %v, want no problems", when, rep.Problems, err)
	}
	var got strings.Builder
	for _, q := range rep.Queues {
		fmt.Fprintf(&got, "%s: %d live, %d dead, %d purged of %d; ", q.Name, q.Items, q.Dead, q.TotalPurged, q.TotalItems)
	}
	if want := "q: 0 live, 1 dead, 2 purged of 3; to: 2 live, 0 dead, 0 purged of 2; "; got.String() != want {
		t.Errorf("%s: got %q, want %q", when, got.String(), want)
	}
}

// A check counts dead letters wherever the last checkpoint was, and after a repair has counted them anew.
func TestCheckCountsDeadLetters(t *testing.T) {
	for saved := range 9 {
		t.Run(fmt.Sprintf("saved=%d", saved), func(t *testing.T) {
			dir := folderWithDead(t, saved)
			wantDead(t, dir, "after a kill")
			s := open(t, dir, storage.Options{})
			if err := s.Close(); err != nil {
				t.Fatal(err)
			}
			wantDead(t, dir, "after a start")
			if err := storage.MarkGap(dir); err != nil {
				t.Fatal(err)
			}
			if err := open(t, dir, storage.Options{}).Close(); err != nil {
				t.Fatal(err)
			}
			wantDead(t, dir, "counted anew")
		})
	}
}

// A check tells of dead letters that the counts don't agree with.
func TestCheckFindsMissingDeadLetters(t *testing.T) {
	dir := folderWithDead(t, 0)
	if err := open(t, dir, storage.Options{}).Close(); err != nil {
		t.Fatal(err)
	}
	tr, err := tree.Open(filepath.Join(dir, "tree"), tree.Options{Tables: schema.Specs()})
	if err != nil {
		t.Fatal(err)
	}
	err = tr.Update(func(tx *tree.Tx) error {
		_, _, err := tx.Delete(schema.Errors, schema.ErrorGroupKey(2, 2))
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	if err := tr.Close(); err != nil {
		t.Fatal(err)
	}
	rep, err := offline.Check(dir, nil)
	if err != nil || len(rep.Problems) != 1 || !strings.Contains(rep.Problems[0].What, "counts 1 dead letters, but has 1 rows, and its error groups count 0") {
		t.Errorf("check: got %+v, %v, want one problem about the count of the error groups", rep.Problems, err)
	}
}
