package storage_test

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"qserver/storage"
	"qserver/storage/offline"
)

// flip changes one byte of the file, which lies behind the text.
func flip(t *testing.T, path, text string) {
	t.Helper()
	b, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	at := bytes.Index(b, []byte(text))
	if at < 0 {
		t.Fatalf("%q is not in %s", text, path)
	}
	b[at+len(text)+20] ^= 1
	if err := os.WriteFile(path, b, 0o600); err != nil {
		t.Fatal(err)
	}
}

// drainPast takes and acks all messages of q, and returns how many came and how many gets met corruption.
func drainPast(t *testing.T, s *storage.Store) (got, damaged int) {
	t.Helper()
	c := s.NewSession()
	defer c.Close()
	for {
		d, ok, err := c.Reserve(q, storage.ReserveOptions{})
		switch {
		case errors.Is(err, storage.ErrCorrupt):
			if damaged++; damaged > 10 {
				t.Fatalf("every get meets damage: %v", err)
			}
			continue
		case err != nil:
			t.Fatal(err)
		case !ok:
			return got, damaged
		}
		if err := c.Ack(q, storage.Pick{Receipt: d.Receipt}); err != nil {
			t.Fatal(err)
		}
		if err := c.Commit(); err != nil {
			t.Fatal(err)
		}
		got++
	}
}

// A corrupt message is reported and set apart, and the others of its queue are delivered. It stays in the folder for
// check and repair, and counts as reserved.
func TestDamagedMessageStopsNoOther(t *testing.T) {
	const n = 3000
	for _, which := range []int{0, 1, 1500, n - 1} {
		t.Run(fmt.Sprint(which), func(t *testing.T) {
			dir := t.TempDir()
			s := open(t, dir, storage.Options{})
			putMany(t, s, "q", n, 100)
			if err := s.Close(); err != nil {
				t.Fatal(err)
			}
			flip(t, filepath.Join(dir, "tree"), fmt.Sprintf("m%d ", which))

			s = open(t, dir, storage.Options{})
			if got, damaged := drainPast(t, s); got != n-1 || damaged != 1 {
				t.Fatalf("%d messages and %d errors, want %d and 1", got, damaged, n-1)
			}
			wantCounts(t, s, "q", 1, 0, 1)
			for round := range 2 { // the checkpoint removes its neighbours, and puts others there
				if err := s.Checkpoint(t.Context()); err != nil {
					t.Fatal(err)
				}
				putMany(t, s, "q", 10, 100)
				if err := s.Checkpoint(t.Context()); err != nil {
					t.Fatal(err)
				}
				if got, damaged := drainPast(t, s); got != 10 || damaged != 0 {
					t.Fatalf("round %d: %d messages and %d errors, want 10 and 0", round, got, damaged)
				}
			}
			if err := s.Close(); err != nil {
				t.Fatal(err)
			}

			rep, err := offline.Check(dir, nil)
			if err != nil || len(rep.Problems) == 0 {
				t.Errorf("Check finds %d problems, %v", len(rep.Problems), err)
			}
			s = open(t, dir, storage.Options{})
			wantCounts(t, s, "q", 1, 1, 0)
			if got, damaged := drainPast(t, s); got != 0 || damaged != 1 {
				t.Errorf("after a restart: %d messages and %d errors, want 0 and 1", got, damaged)
			}
			if err := s.Close(); err != nil {
				t.Fatal(err)
			}
			if _, err := offline.Repair(dir, false, nil, nil); err != nil {
				t.Fatal(err)
			}
			s = open(t, dir, storage.Options{})
			wantCounts(t, s, "q", 0, 0, 0)
		})
	}
}

func TestDamagedMessageIsReportedInABusyQueue(t *testing.T) {
	dir := t.TempDir()
	s := open(t, dir, storage.Options{})
	putMany(t, s, "q", 10, 3500) // each in a block of its own
	noErrors(t, s.Close())
	flip(t, filepath.Join(dir, "tree"), "m5 ")
	s = openManual(t, dir, storage.Options{Window: 2, SegmentBytes: 1 << 20, MinFreeDisk: 1})
	reserve(t, s.NewSession(), storage.ReserveOptions{})
	if got, damaged := drainPast(t, s); got != 8 || damaged != 1 {
		t.Errorf("%d messages and %d errors, want 8 and 1", got, damaged)
	}
	wantCounts(t, s, "q", 2, 0, 2)
}

// A purge gets rid of a corrupt message.
func TestPurgeOfDamagedMessage(t *testing.T) {
	dir := t.TempDir()
	s := open(t, dir, storage.Options{})
	putMany(t, s, "q", 100, 100)
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	flip(t, filepath.Join(dir, "tree"), "m50 ")
	s = open(t, dir, storage.Options{})
	drainPast(t, s)
	if n, err := s.Purge(q); n != 1 || err != nil {
		t.Fatalf("purged %d, %v", n, err)
	}
	wantCounts(t, s, "q", 0, 0, 0)
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	if rep, err := offline.Check(dir, nil); err != nil || len(rep.Problems) > 0 {
		t.Errorf("Check after the purge: %+v, %v", rep.Problems, err)
	}
}

// A message whose body can't be read from the update log is set apart, too.
func TestDamagedBodyInTheLog(t *testing.T) {
	dir := t.TempDir()
	s, err := storage.OpenPassive(dir, storage.Options{Memory: 1 << 20, SegmentBytes: 4 << 20, MinFreeDisk: 1})
	if err != nil {
		t.Fatal(err)
	}
	defer storage.Abandon(s)
	putMany(t, s, "q", 90, 10<<10) // most of the bodies leave memory
	flip(t, segments(t, dir)[0], "m10 ")
	if got, damaged := drainPast(t, s); got != 89 || damaged != 1 {
		t.Errorf("%d messages and %d errors, want 89 and 1", got, damaged)
	}
	wantCounts(t, s, "q", 1, 0, 1)
}

// A checkpoint leaves out messages whose removal it knows of and the log tells only later. If the tree has to be repaired in such
// a state, its counts are made from its rows, and the removals that follow must not be counted against them.
func TestRepairBetweenBatches(t *testing.T) {
	dir := t.TempDir()
	o := storage.Options{SegmentBytes: 4 << 20, MinFreeDisk: 1, Sync: storage.SyncNever}
	s, err := storage.OpenPassive(dir, o)
	if err != nil {
		t.Fatal(err)
	}
	putMany(t, s, "q", 1000, 20<<10)
	c := s.NewSession()
	for range 300 {
		get(t, c, "q")
		ack(t, c, "q")
	}
	if err := storage.CheckpointBatch(s); err != nil {
		t.Fatal(err)
	}
	if err := storage.Abandon(s); err != nil {
		t.Fatal(err)
	}
	wantChecked(t, dir, map[string]int64{"q": 700}, -1)
	b, err := os.ReadFile(filepath.Join(dir, "tree"))
	if err != nil {
		t.Fatal(err)
	}
	at := bytes.Index(b, []byte("m650 "))
	if at < 0 {
		t.Fatal("the checkpoint has not written what it should")
	}
	b[at+100] ^= 4
	if err := os.WriteFile(filepath.Join(dir, "tree"), b, 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := offline.Repair(dir, false, nil, nil); err != nil {
		t.Fatal(err)
	}
	if s, err = storage.OpenPassive(dir, o); err != nil {
		t.Fatal(err)
	}
	live, err := takeAll(s)
	if err != nil {
		t.Fatal(err)
	}
	if n := s.Stats().Items; n != int64(len(live)) || n < 690 || n > 699 {
		t.Errorf("%d messages are counted and %d can be had, want a few less than 700", n, len(live))
	}
	if err := countsError(s); err != nil {
		t.Error(err)
	}
	if err := storage.Abandon(s); err != nil {
		t.Fatal(err)
	}
}

// A checkpoint leaves out messages of a queue that is purged later, too. A crash between its batches is no corruption.
func TestCheckBetweenBatchesOfAPurgedQueue(t *testing.T) {
	dir := t.TempDir()
	s, err := storage.OpenPassive(dir, storage.Options{MinFreeDisk: 1, Sync: storage.SyncNever})
	if err != nil {
		t.Fatal(err)
	}
	putMany(t, s, "q", 100_100, 10) // more than a batch has
	if _, err := s.Purge(q); err != nil {
		t.Fatal(err)
	}
	if err := storage.CheckpointBatch(s); err != nil {
		t.Fatal(err)
	}
	if err := storage.Abandon(s); err != nil {
		t.Fatal(err)
	}
	wantChecked(t, dir, map[string]int64{"q": 0}, -1)
}

// A slave's checkpoint leaves out a message whose ack it knows. That is no corruption either if the message had come to
// a queue after its purge.
func TestCheckOfMovedMessageLeftOut(t *testing.T) {
	dir := t.TempDir()
	master := open(t, t.TempDir(), storage.Options{Sync: storage.SyncNever})
	master.Retention().Retain("2", 0)
	slave, err := storage.OpenPassive(dir, storage.Options{MinFreeDisk: 1, Sync: storage.SyncNever, Master: testMaster})
	if err != nil {
		t.Fatal(err)
	}
	putMany(t, master, "to", 1, 10)
	putMany(t, master, "q", 1, 10)
	if _, err := master.Purge([]byte("to")); err != nil {
		t.Fatal(err)
	}
	carryOut(t, master, storage.ActionRequest{Queue: "q", To: "to", State: storage.Ready, Expect: 1})
	putMany(t, master, "fill", 100_100, 10) // more than a batch has
	c := master.NewSession()
	defer c.Close()
	get(t, c, "to")
	ack(t, c, "to")
	ship(t, master, slave, 1<<20)
	if err := storage.CheckpointBatch(slave); err != nil {
		t.Fatal(err)
	}
	if err := storage.Abandon(slave); err != nil {
		t.Fatal(err)
	}
	wantChecked(t, dir, map[string]int64{"q": 0, "to": 0, "fill": 100_100}, -1)
}
