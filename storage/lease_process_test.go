package storage_test

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"qserver/storage"
)

// testWorker opens the connections of one worker process.
type testWorker struct {
	name, host string
	token      string // "": it declares itself only as concurrent
	port       int
}

func (w *testWorker) connect(s *storage.Store) *storage.Session {
	w.port++
	c := s.NewSession()
	c.SetClient(storage.Client{Address: fmt.Sprint(w.host, ":", w.port), Name: w.name})
	c.SetConcurrent()
	if w.token != "" {
		c.JoinProcess([]byte(w.token))
	}
	return c
}

// leaseFor reserves a job, and returns it with a connection that is still open.
func (w *testWorker) leaseFor(t *testing.T, s *storage.Store, lease time.Duration) (*storage.Session, storage.Pick) {
	t.Helper()
	c := w.connect(s)
	return c, storage.Pick{Receipt: reserve(t, c, storage.ReserveOptions{Lease: lease}).Receipt}
}

// crashAfterChange describes a worker that runs three long jobs through a change of master, and is then killed.
type crashAfterChange struct {
	worker                testWorker
	extends, startsFourth bool // after the change
}

func (tt crashAfterChange) play(w *leaseWorld, age time.Duration, change func()) {
	const lease = 10 * time.Second
	set(w.T, w.s, "q", "max_deliveries=1")
	putMany(w.T, w.s, "q", 4, 1)
	var long [3]storage.Pick
	for i := range long {
		_, long[i] = tt.worker.leaseFor(w.T, w.s, lease)
	}
	pass(age)
	change()

	if tt.extends {
		for _, job := range long {
			w.must(w.c.Touch(q, job, lease)) // on a connection without a name or token, as in Ruby
		}
	}
	pass(time.Second)
	if tt.startsFourth {
		c, _ := tt.worker.leaseFor(w.T, w.s, lease)
		c.Close()
	}
	wantAfterLapse(w.T, w.s, 0)
}

func TestCrashAfterRestartUsesNoAttempt(t *testing.T) {
	named := testWorker{name: "web-1:42", token: "p"}
	eachLeaseEvent(t, crashAfterChange{worker: named, extends: true, startsFourth: true}.play)

	for name, tt := range map[string]crashAfterChange{
		"unnamed":            {worker: testWorker{host: "192.0.2.1", token: "p"}, extends: true, startsFourth: true},
		"without a token":    {worker: testWorker{name: "web-1:42"}, extends: true, startsFourth: true},
		"before it extends":  {worker: named, startsFourth: true},
		"without the fourth": {worker: named, extends: true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newLeaseWorld(t)
				tt.play(w, 0, func() { w.restart((*storage.Store).Close) })
			})
		})
	}
}

func TestResumedLeasesExcuseNoOtherWorker(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newLeaseWorld(t)
		set(t, w.s, "q", "max_deliveries=1")
		putMany(t, w.s, "q", 3, 1)
		_, first := (&testWorker{name: "web-1:42", token: "a"}).leaseFor(t, w.s, time.Minute)
		_, second := (&testWorker{name: "web-1:43", token: "b"}).leaseFor(t, w.s, time.Minute)
		w.restart((*storage.Store).Close)

		w.must(w.c.Touch(q, first, time.Minute), w.c.Touch(q, second, time.Minute))
		(&testWorker{name: "web-1:44", token: "c"}).leaseFor(t, w.s, time.Minute)
		wantAfterLapse(t, w.s, 3)
	})
}

// A suspect runs beside another job. After a handover, it must neither block its worker nor take the blame alone.
func TestResumedSuspectStillRunsBesideOthers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newLeaseWorld(t)
		set(t, w.s, "q", "max_deliveries=1")
		putMany(t, w.s, "q", 3, 1)
		reserve(t, w.c, storage.ReserveOptions{})
		reserve(t, w.c, storage.ReserveOptions{})
		w.c.Close()
		synctest.Wait()

		worker := testWorker{name: "web-1:42", token: "p"}
		_, suspect := worker.leaseFor(t, w.s, time.Minute)
		w.must(w.s.StepDown(testMaster))
		w.promote(false)

		w.must(w.c.Touch(q, suspect, time.Minute))
		c := worker.connect(w.s)
		if d := reserve(t, c, storage.ReserveOptions{Lease: time.Minute}); d.Suspect {
			t.Errorf("got a second suspect, want the job behind it")
		}
		c.Close()
		wantAfterLapse(t, w.s, 0)
	})
}

// A worker runs a suspect and another job through a restart, and is killed. Its replacement has the same name, but its
// commands do not show that the first has survived.
func TestReplacedWorkerCostsItsResumedSuspectNoAttempt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const lease = 30 * time.Second
		w := newLeaseWorld(t)
		set(t, w.s, "q", "max_deliveries=1")
		putMany(t, w.s, "q", 3, 1)
		reserve(t, w.c, storage.ReserveOptions{})
		reserve(t, w.c, storage.ReserveOptions{})
		w.c.Close()
		synctest.Wait()

		killed := testWorker{name: "web-1:1", token: "first"}
		_, suspect := killed.leaseFor(t, w.s, lease)
		_, other := killed.leaseFor(t, w.s, lease)
		w.restart((*storage.Store).Close)
		w.must(w.c.Touch(q, suspect, lease), w.c.Touch(q, other, lease))

		pass(lease - time.Second)
		replacement := testWorker{name: "web-1:1", token: "second"}
		replacement.leaseFor(t, w.s, lease)
		wantAfterLapse(t, w.s, 0)
	})
}

// wantListed checks how many jobs the list of workers shows in all, and how many departures.
func wantListed(t *testing.T, s *storage.Store, when string, jobs, departures int) {
	t.Helper()
	workers, gone := s.Workers()
	var counted, described int
	for _, worker := range workers {
		counted += int(worker.HeldCount)
		described += len(worker.Held)
	}

	if counted != jobs || described != jobs {
		t.Errorf("%s: the workers count %d jobs and describe %d, want %d", when, counted, described, jobs)
	}
	if len(gone) != departures {
		t.Errorf("%s: %d workers have left, want %d", when, len(gone), departures)
	}
}

func TestWorkerThatReconnectsShowsItsJobs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newLeaseWorld(t)
		putMany(t, w.s, "q", 5, 1)
		worker := testWorker{name: "web-1:42", token: "p"}
		old, oldest := worker.leaseFor(t, w.s, time.Hour)
		reserve(t, old, storage.ReserveOptions{Lease: time.Hour})
		old.Close()
		wantListed(t, w.s, "while it is away", 0, 1)

		sibling, _ := (&testWorker{name: "imports", token: "p"}).leaseFor(t, w.s, time.Hour)
		wantListed(t, w.s, "with another worker in its process", 1, 1)

		first, _ := worker.leaseFor(t, w.s, time.Hour)
		second, _ := worker.leaseFor(t, w.s, time.Hour)
		wantListed(t, w.s, "with two new connections", 5, 0)

		first.Close()
		w.must(sibling.Ack(q, oldest), sibling.Commit())
		wantListed(t, w.s, "after one has closed, and an ack", 4, 0)

		second.Close()
		wantListed(t, w.s, "once it has exited", 1, 3)

		w.restart((*storage.Store).Close)
		put(t, w.c, "q", "new")
		worker.leaseFor(t, w.s, time.Hour)
		wantListed(t, w.s, "after a restart", 4, 0)
	})
}
