package storage_test

import (
	"errors"
	"fmt"
	"math"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"qserver/storage"
	"qserver/storage/offline"
	"qserver/storage/queue"
	"qserver/storage/settings"
)

// setNextQueueNumber has the effect of creating and removing the queues before num. Housekeeping must not run meanwhile,
// because it would remove the queue a second time: see pass.
func setNextQueueNumber(s *storage.Store, num uint32) error {
	err := storage.Write(s, &queue.Op{Kind: queue.KindCreate, Queue: num - 1, Name: []byte("gone")}, nil)
	return errors.Join(err, storage.Write(s, &queue.Op{Kind: queue.KindForget, Queue: num - 1}, nil))
}

// putOwnName enqueues the queue's name.
func putOwnName(t *testing.T, s *storage.Store, name string) {
	t.Helper()
	c := s.NewSession()
	defer c.Close()
	put(t, c, name, name)
}

func TestQueueNumbersWrapAround(t *testing.T) {
	for _, event := range []string{"nothing", "restart", "crash", "recount", "failover"} {
		t.Run(event, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { testQueueNumbersWrapAround(t, event) })
		})
	}
}

// The event follows the creation of each queue.
func testQueueNumbersWrapAround(t *testing.T, event string) {
	dir, slaveDir, o := t.TempDir(), t.TempDir(), storage.Options{RetainAll: true, ForgetAfter: time.Second}
	s, slave := open(t, dir, o), openSlave(t, slaveDir, o)
	want := map[uint32]string{1: "first", 3: "third"}
	for _, name := range []string{"first", "second", "third"} {
		putOwnName(t, s, name)
	}
	drain(t, s, "second")
	pass(time.Minute)
	noErrors(t, setNextQueueNumber(s, math.MaxUint32-2))
	ship(t, s, slave, 1<<20)
	pass(time.Minute) // for the checkpoints that come with so many queues

	for _, num := range []uint32{math.MaxUint32 - 2, math.MaxUint32 - 1, 2, 4, 5} {
		want[num] = fmt.Sprint("new", num)
		putOwnName(t, s, want[num])
		ship(t, s, slave, 1<<20)

		switch event {
		case "restart":
			noErrors(t, s.Close())
			s = open(t, dir, o)
		case "crash":
			noErrors(t, storage.Abandon(s))
			s = open(t, dir, o)
		case "recount":
			noErrors(t, s.Close(), storage.MarkGap(dir))
			s = open(t, dir, o)
		case "failover":
			noErrors(t, s.StepDown(testMaster))
			ship(t, s, slave, 1<<20)
			noErrors(t, slave.Promote())
			s, slave = slave, s
		}
		if got := s.QueueNames(); fmt.Sprint(got) != fmt.Sprint(want) {
			t.Fatalf("the queues by number are %v, want %v", got, want)
		}
	}

	noErrors(t, s.Close(), slave.Close())
	for _, dir := range []string{dir, slaveDir} {
		if report, err := offline.Check(dir, nil); err != nil || len(report.Problems) > 0 {
			t.Errorf("the check found %v (%v), want no problem", report.Problems, err)
		}
		s := openSlave(t, dir, o)
		noErrors(t, s.Promote())
		for _, name := range want {
			if got := drain(t, s, name); !slices.Equal(got, []string{name}) {
				t.Errorf("queue %s has %q, want only its own name", name, got)
			}
		}
	}
}

// A replica may still have purged rows under the number of a queue that was just removed.
func TestQueueNumberIsNotReusedAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir, o := t.TempDir(), storage.Options{ForgetAfter: time.Second}
		s := open(t, dir, o)
		putOwnName(t, s, "old")
		noErrors(t, setNextQueueNumber(s, math.MaxUint32))

		for i, idle := range []string{"old", "new2", "new3"} {
			drain(t, s, idle)
			pass(time.Minute)
			noErrors(t, s.Close())
			s = open(t, dir, o)

			name := fmt.Sprint("new", i+2)
			putOwnName(t, s, name)
			pass(time.Minute)
			if got := s.QueueNames(); len(got) != 1 || got[uint32(i+2)] != name {
				t.Fatalf("after %s went idle, the queues are %v, want only %s with number %d", idle, got, name, i+2)
			}
		}
	})
}

func TestEndedPausesAreRemoved(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir, o := t.TempDir(), storage.Options{ForgetAfter: time.Second}
		s, slave := open(t, dir, o), openSlave(t, t.TempDir(), o)
		pause := func(until int64) settings.Values {
			return settings.Values{Has: settings.HasPause, Pause: settings.Pause{Reserve: true, Until: until}}
		}
		now := time.Now().UnixMilli()
		limited := pause(now + 1000)
		limited.Has, limited.MaxItems = limited.Has|settings.HasMaxItems, 5
		all := map[string]settings.Values{"ended": pause(now + 1000), "lasting": pause(now + 3_600_000), "endless": pause(0), "limited": limited}
		scopes := func(name string) []settings.Scope {
			return []settings.Scope{{Name: name}, {Name: name + ".", Prefix: true}}
		}
		for name, values := range all {
			for _, of := range scopes(name) {
				noErrors(t, s.ChangeSettings(of, func(v *settings.Values) error { *v = values; return nil }))
			}
		}

		pass(10 * time.Second)
		ship(t, s, slave, 1<<20)
		noErrors(t, storage.Abandon(s))

		all["ended"] = settings.Values{}
		for role, s := range map[string]*storage.Store{"restarted master": open(t, dir, o), "slave": slave} {
			if got := s.QueueNames(); len(got) != 3 {
				t.Errorf("the %s has the queues %v, want all but ended", role, got)
			}
			for name, want := range all {
				for _, of := range scopes(name) {
					if got := s.SettingsFor(of)[of]; got != want {
						t.Errorf("the %s has %+v for %v, want %+v", role, got, of, want)
					}
				}
			}
		}
	})
}

func TestRecountEndsAtTheHighestQueueNumber(t *testing.T) {
	dir := t.TempDir()
	s := open(t, dir, storage.Options{})
	noErrors(t, storage.Write(s, &queue.Op{Kind: queue.KindCreate, Queue: math.MaxUint32, Name: q}, nil))
	putOwnName(t, s, "q")
	noErrors(t, s.Close(), storage.MarkGap(dir))

	wantCounts(t, open(t, dir, storage.Options{}), "q", 1, 1, 0)
}
