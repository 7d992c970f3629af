package storage_test

import (
	"errors"
	"fmt"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"qserver/storage"
	"qserver/storage/replica"
)

func noError(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// wantProgress checks an action after d has passed on the fake clock.
func wantProgress(t *testing.T, s *storage.Store, id string, d time.Duration, done, left int64, ended bool) {
	t.Helper()
	time.Sleep(d)
	synctest.Wait()
	a, ok := s.ActionByID(id)
	if !ok || a.Ended != ended {
		t.Fatalf("action %s is %+v, found: %v, want ended: %v", id, a, ok, ended)
	}
	if a.Done != done || a.Left != left || a.Failed != 0 {
		t.Fatalf("action %s is %+v, want %d done, %d left and none failed", id, a, done, left)
	}
}

var smallLog = storage.Options{SegmentBytes: 256 << 10, Sync: storage.SyncNever}

// slowRedrive starts to redrive 10 of 20 dead letters, one per second, and returns after the third.
func slowRedrive(t *testing.T, s *storage.Store) (id string) {
	t.Helper()
	c := s.NewSession()
	defer c.Close()
	for range 10 {
		bury(t, c, "%\xff", "no")
		bury(t, c, "other", "no")
	}
	a, err := s.StartAction(t.Context(), storage.ActionRequest{Queue: "q", To: "to\xfe", State: storage.Dead, Expect: 10, Rate: 1,
		Filter: storage.MessageFilter{Text: "%\xff", Until: time.UnixMilli(1 << 60)}})
	noError(t, err)
	bury(t, c, "%\xff died later", "no")
	wantProgress(t, s, a.ID, 2500*time.Millisecond, 3, 7, false)
	return a.ID
}

func TestActionResumes(t *testing.T) {
	for name, interrupt := range map[string]func(t *testing.T, s *storage.Store, dir string) *storage.Store{
		"restart": func(t *testing.T, s *storage.Store, dir string) *storage.Store {
			noError(t, s.Close())
			return open(t, dir, smallLog)
		},
		"crash": func(t *testing.T, s *storage.Store, dir string) *storage.Store {
			noError(t, storage.Abandon(s))
			return open(t, dir, smallLog)
		},
		"aborted switchover": func(t *testing.T, s *storage.Store, _ string) *storage.Store {
			noError(t, errors.Join(s.StepDown(testMaster), s.Promote()))
			return s
		},
		"switchover": func(t *testing.T, s *storage.Store, _ string) *storage.Store {
			noError(t, s.StepDown(testMaster))
			slave := openSlave(t, t.TempDir(), smallLog)
			ship(t, s, slave, 1<<20)
			time.Sleep(5 * time.Second)
			if err := slave.CancelAction(slave.Actions()[0].ID); !errors.Is(err, storage.ErrReadOnly) {
				t.Errorf("canceling at a slave: %v", err)
			}
			noError(t, slave.Promote())
			return slave
		},
	} {
		for _, canceled := range []bool{false, true} {
			t.Run(fmt.Sprint(name, " canceled=", canceled), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					dir := t.TempDir()
					s := open(t, dir, smallLog)
					id := slowRedrive(t, s)
					if canceled {
						noError(t, s.CancelAction(id))
					}
					s = interrupt(t, s, dir)
					done := int64(3)
					if !canceled {
						wantProgress(t, s, id, 2500*time.Millisecond, 6, 4, false)
						done = 10
					}
					wantProgress(t, s, id, 10*time.Second, done, 10-done, true)
					wantCounts(t, s, "to\xfe", done, done, 0)
				})
			})
		}
	}
}

// shipUpTo gives the slave the master's records up to an LSN.
func shipUpTo(t *testing.T, master, slave *storage.Store, lsn uint64) {
	t.Helper()
	stream, err := master.OpenStream("2", slave.Position())
	noError(t, err)
	defer stream.Close()
	for after := stream.Position(); after.LSN < lsn; after = stream.Position() {
		payload, n, end, err := stream.Append(nil, 1)
		if n != 1 {
			t.Fatalf("read %d records: %v", n, err)
		}
		var b replica.Batch
		noError(t, errors.Join(b.Decode(payload, after, end), slave.ApplyMaster(&b)))
	}
}

func TestActionCountIsExactWhereverTheLogEnds(t *testing.T) {
	for name, r := range map[string]storage.ActionRequest{
		"delete by id": {Do: storage.Delete, State: storage.Ready, Filter: storage.MessageFilter{IDs: []uint64{1, 3, 7}}, Expect: 3},
		"move delayed": {To: "to", State: storage.Delayed, KeepDue: true, Expect: 4},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				master := open(t, t.TempDir(), smallLog)
				c := master.NewSession()
				defer c.Close()
				enqueue := func() {
					put(t, c, "q", "ready")
					putReq(t, c, "q", storage.PutRequest{Body: []byte("delayed"), Delay: time.Hour})
				}
				for range 4 {
					enqueue()
				}
				first := master.Position().LSN + 3 // request, ids, progress
				r.Queue, r.Rate = "q", 20
				a, err := master.StartAction(t.Context(), r)
				noError(t, err)
				synctest.Wait()
				enqueue()
				wantProgress(t, master, a.ID, time.Second, r.Expect, 0, true)
				noError(t, master.Sync())
				for lsn := first; lsn <= master.Position().LSN; lsn++ {
					s := openSlave(t, t.TempDir(), smallLog)
					shipUpTo(t, master, s, lsn)
					noError(t, s.Promote())
					next := openSlave(t, t.TempDir(), smallLog) // gets only the epoch of s
					shipUpTo(t, s, next, lsn+1)
					noError(t, next.Promote())
					for _, s := range []*storage.Store{s, next} {
						wantProgress(t, s, a.ID, time.Second, r.Expect, 0, true)
						if st, _ := s.Queue(q); st.TotalItems-st.Items != r.Expect {
							t.Errorf("log cut at %d: %+v", lsn, st)
						}
						noError(t, storage.Abandon(s))
					}
				}
			})
		})
	}
}

func TestResumedActionWaitsForSlaves(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir, strict := t.TempDir(), smallLog
		s := open(t, dir, smallLog)
		id := slowRedrive(t, s)
		noError(t, s.Close())
		strict.MinSlaves, strict.RefuseDegraded = 1, true
		s = open(t, dir, strict)
		wantProgress(t, s, id, time.Minute, 3, 7, false)
	})
}

func TestOnlyEndedActionsAreEvicted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		s := open(t, dir, smallLog)
		id := slowRedrive(t, s)
		for range 110 {
			_, err := s.StartAction(t.Context(), storage.ActionRequest{Queue: "q", Do: storage.Release, State: storage.Reserved})
			noError(t, err)
			synctest.Wait()
		}
		noError(t, s.Close())
		if all := open(t, dir, smallLog).Actions(); len(all) != 100 || all[0].ID != id {
			t.Errorf("got %d actions, want 100 that start with the running one", len(all))
		}
	})
}

func TestBackupResumesNoAction(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, dir := open(t, t.TempDir(), smallLog), t.TempDir()
		id := slowRedrive(t, s)
		noError(t, s.SnapshotTo(t.Context(), filepath.Join(dir, "tree")))
		restored := open(t, dir, smallLog)
		wantProgress(t, restored, id, 10*time.Second, 3, 7, true)
		wantCounts(t, restored, "to\xfe", 3, 3, 0)
		wantProgress(t, s, id, 0, 10, 0, true)
	})
}
