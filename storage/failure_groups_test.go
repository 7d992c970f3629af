package storage_test

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"qserver/storage"
	"qserver/storage/datadir"
	"qserver/storage/offline"
)

// failHandled lets n jobs of q end as handled failures, in as many classes.
func failHandled(t *testing.T, s *storage.Store, n, classes int) {
	t.Helper()
	c := s.NewSession()
	defer c.Close()
	for i := range n {
		put(t, c, "q", fmt.Sprintf(`{"job_class":"Job%d","job_id":"1","arguments":[]}`, i%classes))
		d := reserve(t, c, storage.ReserveOptions{})
		if err := errors.Join(c.AckFailed(q, storage.Pick{Receipt: d.Receipt}, fmt.Append(nil, "boom ", i)), c.Commit()); err != nil {
			t.Fatal(err)
		}
	}
}

// The index, the tree and a replica derive the same groups and totals, with evictions too.
func TestHandledFailuresPersist(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir, o := t.TempDir(), storage.Options{Sync: storage.SyncNever}
		master, err := storage.OpenPassive(dir, storage.Options{Sync: storage.SyncNever, SegmentBytes: 1 << 20, MinFreeDisk: 1})
		if err != nil {
			t.Fatal(err)
		}
		storage.StartBackground(master)
		master.Retention().Retain("2", 0)
		failHandled(t, master, 100, 70)
		if err := storage.CheckpointBatch(master); err != nil {
			t.Fatal(err)
		}
		failHandled(t, master, 30, 3)
		want := master.FailureGroups()
		same := func(who string, s *storage.Store) {
			t.Helper()
			if got, st := s.FailureGroups(), s.Stats(); !slices.Equal(got, want) || len(got) != 64 || st.TotalAcked != 130 || st.TotalHandled != 130 {
				t.Errorf("%s: %d of %d acks are failures, want all 130; groups\n%v, want 64:\n%v", who, st.TotalHandled, st.TotalAcked, got, want)
			}
		}
		slave := openSlave(t, t.TempDir(), o)
		ship(t, master, slave, 1000)
		if err := errors.Join(slave.Promote(), storage.Abandon(master)); err != nil {
			t.Fatal(err)
		}
		time.Sleep(11 * time.Second)
		same("after a failover", slave)
		if st, _ := slave.Queue(q); st.FailingSince == 0 || st.FailureRate != 1 {
			t.Errorf("the new master does not know that the queue is failing: %+v", st.Health)
		}

		time.Sleep(5 * time.Minute)
		s := open(t, dir, o)
		same("after a crash", s)
		time.Sleep(11 * time.Second)
		if st, _ := s.Queue(q); st.FailingSince != 0 || st.FailedAttempts != 0 {
			t.Errorf("old failures count as new ones: %+v", st)
		}
		time.Sleep(12 * time.Minute)
		if _, exists := s.Queue(q); exists {
			t.Fatal("the idle queue is still there")
		}
		if err := s.Close(); err != nil {
			t.Fatal(err)
		}
		if report, err := offline.Check(dir, nil); err != nil || len(report.Problems) > 0 {
			t.Errorf("check: %v, %+v", err, report)
		}
		same("after a restart without the queue", open(t, dir, o))
	})
}

func TestDefragErasesExpiredFailures(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir, o := t.TempDir(), storage.Options{Sync: storage.SyncNever}
		s := open(t, dir, o)
		failHandled(t, s, 1, 1)
		if err := s.Close(); err != nil {
			t.Fatal(err)
		}
		for _, wantKept := range []bool{true, false} {
			time.Sleep(4 * 24 * time.Hour)
			if _, _, err := offline.Defrag(dir, nil); err != nil {
				t.Fatal(err)
			}
			data, err := os.ReadFile(datadir.TreePath(dir))
			if kept := bytes.Contains(data, []byte("boom")); err != nil || kept != wantKept {
				t.Fatalf("the tree has the error: %t, want %t; %v", kept, wantKept, err)
			}
		}
		s = open(t, dir, o)
		failHandled(t, s, 1, 1)
		if groups := s.FailureGroups(); len(groups) != 1 || groups[0].Count != 1 || groups[0].Class != "Job0" {
			t.Errorf("after the same failure, the groups are %+v", groups)
		}
	})
}
