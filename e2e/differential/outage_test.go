//go:build e2e

package differential

import (
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"qserver/e2e/support/harness"
	"qserver/e2e/support/testmode"
)

const (
	outageJobs   = 60
	outageLength = 10 * time.Second
	stallLimit   = 30 * time.Second // without an event, after which a control counts as stalled
)

// outageApp is an application whose jobs need a store. The table breaks that store in each way, in the middle of a backlog.
//
// The jobs are numbered from 1 to TEST_JOBS, and each has a single attempt. A job does this:
//
//  1. If its number is 10 or more, it notes "waiting" and waits at the gate "down".
//  2. It writes to the store, unless its framework does that for it.
//  3. It notes "ran NUMBER".
//
// The application finds PostgreSQL by TEST_POSTGRES, the directory of its socket; the user and the database are both "app". It
// finds Redis by TEST_REDIS, a URL. In the control, TEST_BACKEND is "database" or "redis", and the queue lives in that store.
type outageApp struct {
	name    string
	store   storeKind
	queue   string // on qserver
	threads int    // jobs that the worker runs at once

	produce func(*outage)           // creates the tables and enqueues the jobs
	worker  func(*outage) *exec.Cmd // is replaced whenever it exits, as by a supervisor
	failed  func(*outage) int       // if set, counts the jobs in the framework's own list of failures
	waiting func(*outage) int       // counts the jobs that wait for a worker in the control's queue

	ciFault      string   // the name of the fault that CI plays, if any
	controlLoses []string // the names of the faults in which the old queue may use up its backlog, or stall
}

// outage is one run of an outageApp.
type outage struct {
	*run
	postgres *harness.Postgres // one of these two is set
	redis    *neighbour

	worker        *harness.Process // the latest that supervise has started
	workerStarted time.Time
	earlierOutput string // of the workers before it
}

// outageTable plays each fault of each application's store on qserver, and on the old queue.
func outageTable(t *testing.T, apps ...outageApp) {
	t.Parallel()
	for _, app := range apps {
		for _, f := range faults[app.store] {
			for _, b := range []backend{backend(app.store), qserver} {
				t.Run(app.name+"/"+f.name+"/"+string(b), func(t *testing.T) {
					if b != qserver || f.name != app.ciFault { // a full run plays every row, with a longer outage
						testmode.NeedFull(t)
					}
					t.Parallel()

					o := newOutage(t, b, app.store)
					o.play(app, f)
					o.check(app, f)
				})
			}
		}
	}
}

// newOutage starts an application's store, and qserver unless the queue lives in that store.
func newOutage(t *testing.T, b backend, store storeKind) *outage {
	o := &outage{}
	if b == qserver {
		o.run = newRun(t, b)
	} else {
		o.run = &run{T: t, backend: b, dir: t.TempDir(), log: filepath.Join(t.TempDir(), "log")}
	}

	o.env = []string{"TEST_JOBS=" + strconv.Itoa(outageJobs)}
	if store == postgresStore {
		o.postgres = o.startPostgres()
		o.env = append(o.env, "TEST_POSTGRES="+o.postgres.Dir)
	} else {
		o.redis = o.startNeighbour()
		o.env = append(o.env, "TEST_REDIS="+o.redis.url())
	}

	if b == redis {
		o.url = o.redis.url()
	}
	return o
}

// supervise starts a worker unless one is running, at most once a second.
func (o *outage) supervise(command func(*outage) *exec.Cmd) {
	if o.worker != nil {
		if o.worker.Running() || time.Since(o.workerStarted) < time.Second {
			return
		}
		o.earlierOutput += o.worker.Output()
	}
	o.worker, o.workerStarted = o.start(command(o)), time.Now()
}

// workerOutput returns what all supervised workers have printed.
func (o *outage) workerOutput() string { return o.earlierOutput + o.worker.Output() }

// play runs the backlog through the fault, and stops the worker when the queue is empty.
func (o *outage) play(app outageApp, f fault) {
	app.produce(o)

	o.supervise(app.worker)
	o.await("waiting", app.threads)

	end := f.begin(o)
	began := time.Now()
	o.open("down")
	o.until("the end of the outage", func() bool {
		o.supervise(app.worker)
		if testmode.Full() {
			return time.Since(began) > outageLength
		}
		return strings.Contains(o.workerOutput(), "does not accept writes") // CI has no time to spare
	})
	end()

	events, progressed := 0, time.Now()
	stalled := false
	o.until("an empty queue", func() bool {
		o.supervise(app.worker)
		if o.backend == qserver {
			state := o.server.State(o.T, app.queue)
			return state.Ready+state.Reserved+state.Delayed == 0
		}

		if count := len(o.events()); count > events {
			events, progressed = count, time.Now()
		}
		stalled = o.mayLose(app, f) && time.Since(progressed) > stallLimit
		return stalled || app.waiting(o) == 0
	})
	if stalled {
		o.Log("the old queue's worker did not resume")
		return
	}

	o.worker.Signal(syscall.SIGTERM)
	o.awaitExit(o.worker)
}

// mayLose reports whether this run is a control that is known to suffer from the fault.
func (o *outage) mayLose(app outageApp, f fault) bool {
	return o.backend != qserver && slices.Contains(app.controlLoses, f.name)
}

// check verifies that the outage has failed at most one job for each thread, and that qserver has deleted none unrun.
func (o *outage) check(app outageApp, f fault) {
	events := o.events()
	unrun := 0
	for number := 1; number <= outageJobs; number++ {
		if !slices.Contains(events, "ran "+strconv.Itoa(number)) {
			unrun++
		}
	}

	failed := 0
	if app.failed != nil {
		failed = app.failed(o)
	}
	if o.backend == qserver {
		failed += o.server.State(o.T, app.queue).Dead
	}
	o.Logf("of %d jobs, %d did not run and %d failed", outageJobs, unrun, failed)

	if o.mayLose(app, f) {
		return
	}
	if max(unrun, failed) > app.threads {
		o.Errorf("the outage may cost only %d jobs", app.threads)
	}
	if o.backend == qserver && unrun > failed {
		o.Errorf("%d jobs were deleted unrun", unrun-failed)
	}
}
