package storage_test

import (
	"errors"
	"fmt"
	"math"
	"testing"
	"testing/synctest"
	"time"

	"qserver/storage"
	"qserver/storage/offline"
	"qserver/storage/queue"
	"qserver/storage/settings"
)

// The slave gets records, but no heartbeat, as from a busy master.
func TestSlaveWithWrongClockKeepsOnlyLiveDedupIDs(t *testing.T) {
	for _, shift := range []time.Duration{2 * time.Hour, -2 * time.Hour} {
		synctest.Test(t, func(t *testing.T) {
			o := modelOptions()
			master := open(t, t.TempDir(), o)
			master.Retention().Retain("2", 0)
			o.Master = testMaster
			slave := &modelReplica{s: open(t, t.TempDir(), storage.WithClockShift(o, shift))}
			c := master.NewSession()
			defer c.Close()

			for i := range 3 {
				time.Sleep(3 * time.Minute)
				putReq(t, c, "q", storage.PutRequest{Dedup: fmt.Append(nil, i)})
				if err := errors.Join(slave.fetch(master), slave.deliver(math.MaxInt), slave.s.Checkpoint(t.Context())); err != nil {
					t.Fatal(err)
				}
			}

			time.Sleep(2 * time.Second)
			if rows := storage.DedupRows(slave.s); rows[0]+rows[1] != 1 {
				t.Errorf("shift %v: the slave's tree has %v dedup IDs, want 1", shift, rows)
			}
		})
	}
}

func TestDeadTTLWithDoubtedClock(t *testing.T) {
	for name, tt := range map[string]struct {
		shift     time.Duration
		deadAtEnd int64
	}{
		"this clock is behind":   {-2 * time.Hour, 0},
		"another clock is ahead": {0, 1}, // its dead letter stays, but does not hold up the next
	} {
		synctest.Test(t, func(t *testing.T) {
			s := open(t, t.TempDir(), modelOptions())
			err := s.ChangeSettings(settings.Scope{Name: "q"}, func(v *settings.Values) error { return v.Parse("dead_ttl", "2m") })
			if err != nil {
				t.Fatal(err)
			}
			c := s.NewSession()
			defer c.Close()
			bury := func() {
				put(t, c, "q", "job")
				pick := storage.Pick{Receipt: reserve(t, c, storage.ReserveOptions{}).Receipt}
				if err := errors.Join(c.Fail([]byte("q"), pick, storage.Failure{How: queue.RetryNever}), c.Commit()); err != nil {
					t.Fatal(err)
				}
			}

			clock := s.Clock()
			clock.Shift(tt.shift)
			clock.SetExpiryMargin(2 * time.Hour)
			clock.SetDoubted(true)
			bury()
			clock.Shift(0)
			clock.SetDoubted(false)
			bury()

			for i, want := range []int64{2, tt.deadAtEnd} {
				time.Sleep(100 * time.Second)
				if q, _ := s.Queue([]byte("q")); q.Dead != want {
					t.Errorf("%s: %d dead letters after %d s, want %d", name, q.Dead, 100*(i+1), want)
				}
			}
		})
	}
}

// The master's clock is shifted back, so the slave's is ahead for offline commands too.
func TestSlaveWithClockAheadKeepsJobsInItsFiles(t *testing.T) {
	for _, event := range []string{"snapshot", "defrag"} {
		synctest.Test(t, func(t *testing.T) {
			dir, o := t.TempDir(), storage.Options{RetainAll: true}
			master := open(t, t.TempDir(), storage.WithClockShift(o, -2*time.Hour))
			job := storage.PutRequest{Delay: time.Hour, Dedup: []byte("id")}
			putReq(t, master.NewSession(), "q", job)

			if event == "snapshot" {
				noErrors(t, master.Checkpoint(t.Context()))
				copyTo(t, master, dir)
			} else {
				crashed := openSlave(t, dir, o)
				ship(t, master, crashed, 1<<20)
				noErrors(t, storage.Abandon(crashed))
				_, _, err := offline.Defrag(dir, nil)
				noErrors(t, err)
			}

			slave := openSlave(t, dir, o)
			time.Sleep(15 * time.Second)
			noErrors(t, slave.Checkpoint(t.Context()))
			slave.Clock().Shift(-2 * time.Hour)
			noErrors(t, slave.Promote())

			putReq(t, slave.NewSession(), "q", job) // a duplicate
			if got, _ := slave.Queue(q); got.Ready != 0 || got.Delayed != 1 {
				t.Errorf("%s: %d ready and %d delayed jobs, want 0 and 1", event, got.Ready, got.Delayed)
			}
		})
	}
}
