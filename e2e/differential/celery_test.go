//go:build e2e

package differential

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"qserver/e2e/support/harness"
)

// The expected outcomes on Redis are those of Celery 5.6.3.
func TestCelery(t *testing.T) { compare(t, "celery.md", celeryScenarios) }

const (
	celeryBacklog  = 20 // as in produce.py
	celeryPrefetch = 4  // of a worker with one slot
)

// celeryApp is testdata/celery in one run, with a result backend of its own.
type celeryApp struct {
	*run
	variables []string
	producer  *harness.Process
}

// celerySend sends the tasks of a function in produce.py, and the backlog. settings is the application's, as JSON.
func celerySend(r *run, tasks, settings string) *celeryApp {
	results := harness.StartRedis(r.T, harness.FreeAddress(r.T), r.TempDir())
	a := &celeryApp{run: r, variables: []string{"TEST_RESULTS=redis://" + results.Addr, "TEST_SETTINGS=" + settings}}
	a.producer = a.python("produce.py", tasks)
	a.awaitFile("sent")
	return a
}

func (a *celeryApp) python(args ...string) *harness.Process {
	argv := append(harness.Newest.Argv(a.T, "python3"), args...)
	cmd := exec.Command(argv[0], argv[1:]...)
	cmd.Dir = harness.PythonApp(a.T, harness.Newest, "testdata/celery")
	cmd.Env = slices.Concat(harness.Environ(), a.variables, []string{"PYTHONPATH=" + filepath.Join(cmd.Dir, "site")})
	return a.start(cmd)
}

// worker starts a worker with one slot, so that tasks run in the broker's order.
func (a *celeryApp) worker(args ...string) *harness.Process {
	return a.python(append([]string{"-m", "celery", "-A", "shop", "worker", "-c", "1", "--without-mingle", "--without-gossip"}, args...)...)
}

func (a *celeryApp) awaitFile(name string) {
	a.until("the file "+name, func() bool {
		_, err := os.Stat(filepath.Join(a.dir, name))
		return err == nil
	})
}

// configure changes the settings of the default queue on qserver.
func (a *celeryApp) configure(settings map[string]any) {
	if a.backend == qserver {
		a.server.API(a.T, "PATCH queues/celery/settings", settings)
	}
}

// awaitQueue waits for a state of the default queue on qserver.
func (a *celeryApp) awaitQueue(reached func(harness.QueueState) bool) {
	a.until("the queue's state", func() bool { return a.backend == redis || reached(a.server.State(a.T, "celery")) })
}

// gatedWorker returns a worker that runs the gated task, and has prefetched all it may. An early ack makes room for one more.
func (a *celeryApp) gatedWorker() *harness.Process {
	worker := a.worker()
	a.await("gated starts", 1)
	a.until("the prefetch", func() bool {
		received, _ := filepath.Glob(filepath.Join(a.dir, "received *"))
		return len(received) == celeryPrefetch+map[backend]int{redis: 1}[a.backend]
	})
	return worker
}

// end waits for the backlog and the given events, stops the worker, and has the producer log the final state.
func (a *celeryApp) end(worker *harness.Process, events ...string) {
	a.await("backlog", celeryBacklog)
	for _, event := range events {
		a.await(event, 1)
	}
	a.stop(worker)
}

func (a *celeryApp) stop(worker *harness.Process) {
	worker.Signal(syscall.SIGTERM)
	a.note("exit %d", a.awaitExit(worker))
	a.report()
}

func (a *celeryApp) report() {
	a.open("report")
	a.awaitExit(a.producer)
}

// celeryEvents splits a list at semicolons and line ends.
func celeryEvents(list string) (events []string) {
	for event := range strings.FieldsFuncSeq(list, func(c rune) bool { return c == ';' || c == '\n' }) {
		events = append(events, strings.TrimSpace(event))
	}
	return events
}

// celeryOutcomes covers retry, autoretry, throws, Ignore, Reject, an unknown task, errbacks, signals and a custom Strategy.
func celeryOutcomes(pool string) scenario {
	return scenario{
		name: "outcomes with " + pool,
		play: func(r *run) {
			a := celerySend(r, "outcomes", `{}`)
			a.configure(map[string]any{"backoff": "fixed:1ms"})
			worker := a.worker("-P", pool)
			r.await("task_failure shop.autoretries", 1)
			r.await("task_success shop.rejects", 1)
			r.await("task_success shop.retries", 1)
			a.awaitQueue(func(q harness.QueueState) bool { return q.Reserved == 0 })
			worker.Kill() // on Redis, a warm shutdown of the gevent pool can hang
			a.report()
		},
		normalize: func(events []string) []string { // a reject is sent in the background, so a retry can overtake it
			if from, to := slices.Index(events, "backlog")+celeryBacklog, slices.Index(events, "retries: SUCCESS"); from < to {
				slices.Sort(events[from:to])
			}
			return events
		},
		want: celeryEvents(`pair a b; retries 0; task_retry shop.retries; autoretries 0; task_retry shop.autoretries
			raises unexpected; errback ValueError; task_failure shop.raises; raises expected; errback KeyError; task_failure shop.raises
			raises ignore; rejects requeue=True redelivered=False; rejects requeue=False redelivered=False; backlog x20
			autoretries 1; autoretries 2; errback OSError; rejects requeue=True redelivered=True; retries 1; task_failure shop.autoretries
			task_retry shop.autoretries; task_success shop.rejects; task_success shop.retries
			retries: SUCCESS; autoretries: FAILURE OSError; unexpected: FAILURE ValueError; expected: FAILURE KeyError; ignore: PENDING
			unknown: FAILURE NotRegistered; requeued: SUCCESS; rejected: PENDING; left: 0`),
	}
}

const celeryControlled = `active_queues ['celery', 'extra']; add_consumer ['ok'] x2; backlog x20; cancel_consumer ['ok']; enable_events ['ok']; exit 0
	from the added queue; gated ends; gated starts; left: 0; pool_grow ['ok']; query_task active; rate_limit ['ok']; registered True;`

var celeryScenarios = []scenario{
	celeryOutcomes("prefork"),
	celeryOutcomes("solo"),
	celeryOutcomes("threads"),
	celeryOutcomes("gevent"),
	{
		name: "chains, groups and chords",
		play: func(r *run) {
			a := celerySend(r, "canvas", `{}`)
			a.end(a.worker(), "add 3 1")
		},
		normalize: func(events []string) []string {
			return slices.DeleteFunc(events, func(event string) bool { return strings.HasPrefix(event, "task_") })
		},
		want: celeryEvents(`add 1 1; raises unexpected; errback ValueError; add 5 5; add 6 6; add 7 7; add 8 8; add 9 9
			raises unexpected; add 0 0; errback ChordError; backlog x20; add 2 1; add 10 5; total [16, 18]; add 20 20; add 3 1; exit 0
			chain: SUCCESS 4; broken chain: FAILURE ValueError; link: SUCCESS 10; group: SUCCESS 14; chord: SUCCESS 34
			broken chord: FAILURE ChordError; replaced: SUCCESS 40; left: 0`),
	},
	{
		name: "countdown, eta, expires and rate limit",
		play: func(r *run) {
			a := celerySend(r, "times", `{}`)
			a.end(a.worker(), "countdown", "eta")
		},
		normalize: anyOrder,
		want: celeryEvents(`backlog x20; countdown on time; countdown: SUCCESS; eta on time; eta: SUCCESS; exit 0
			expired: REVOKED TaskRevokedError; left: 2; limited; limited 0: SUCCESS; limited 1: PENDING; limited 2: PENDING
			task_revoked shop.due; task_success shop.due x3; task_success shop.limited; unexpired on time; unexpired: SUCCESS`),
	},
	{
		name: "time limits",
		play: func(r *run) {
			a := celerySend(r, "time_limits", `{}`)
			a.end(a.worker(), "errback TimeLimitExceeded")
		},
		normalize: anyOrder,
		want: celeryEvents(`backlog x20; errback SoftTimeLimitExceeded; errback TimeLimitExceeded x2; exit 0
			hard: FAILURE TimeLimitExceeded; left: 0; soft: FAILURE SoftTimeLimitExceeded; task_failure shop.hangs x2`),
	},
	{
		name: "priorities, key prefix and queue order",
		play: func(r *run) {
			a := celerySend(r, "options", `{"broker_transport_options": {"global_keyprefix": "staging:", "queue_order_strategy": "sorted"}}`)
			a.end(a.worker("-P", "solo", "-Q", "celery,b,a"), "priority 9")
		},
		want: celeryEvents(`queue a; queue b x2; priority 0; backlog x20; priority 3; priority 6; priority 9; exit 0; left: 0`),
	},
	{
		name: "priority across queues",
		play: func(r *run) {
			a := celerySend(r, "priority_across_queues", `{"broker_transport_options": {"queue_order_strategy": "sorted"}}`)
			a.end(a.worker("-P", "solo", "-Q", "a,celery"), "priority 9")
		},
		want:    celeryEvents(`backlog x20; priority 9 in the first queue; exit 0; left: 0`),
		qserver: celeryEvents(`priority 9 in the first queue; backlog x20; exit 0; left: 0`),
		limit:   "orders the tasks of one queue, not those of different queues",
	},
	{
		name: "inspect, revoke and terminate",
		play: func(r *run) {
			a := celerySend(r, "revoked_while_running", `{}`)
			worker := a.gatedWorker()
			r.open("revoke")
			a.end(worker)
		},
		normalize: anyOrder,
		want: celeryEvents(`active ['shop.gated']; add 4 4; add 5 5; backlog x20; elsewhere: SUCCESS 10; exit 0; gated starts; kept: SUCCESS 8; left: 0
			listed: REVOKED TaskRevokedError; ping [{'ok': 'pong'}]; prefetched: REVOKED TaskRevokedError; running: REVOKED TaskRevokedError
			stamped: REVOKED TaskRevokedError; task_revoked shop.add x3; task_revoked shop.gated; task_success shop.add x2`),
	},
	{
		name: "control of a busy worker with a key prefix",
		play: func(r *run) {
			a := celerySend(r, "controlled_while_busy", `{"broker_transport_options": {"global_keyprefix": "staging:"}}`)
			worker := a.gatedWorker()
			r.open("control")
			r.await("active_queues", 1)
			r.await("from the added queue", 1) // in the added slot
			r.open("gate")
			a.end(worker, "task_success shop.gated")
		},
		normalize: anyOrder,
		want:      celeryEvents(celeryControlled + `reserved 4; stats {'shop.gated': 1}; task_success shop.gated; time_limit ['ok']`),
		qserver:   celeryEvents(celeryControlled + `reserved 3; stats {'shop.gated': 1}; task_success shop.gated; time_limit ['ok']`),
		limit:     "Running tasks count toward the prefetch limit",
	},
	{
		name: "inspection of a countdown",
		play: func(r *run) {
			celerySend(r, "inspected_countdown", `{}`).worker("-P", "solo")
			r.await("backlog", celeryBacklog)
			r.open("control")
			r.await("query_task", 1)
		},
		want:    celeryEvents(`backlog x20; scheduled 1; query_task 0`),
		qserver: celeryEvents(`backlog x20; scheduled 0; query_task 0`),
		limit:   "the tasks that wait on the server",
	},
	{
		name: "revocations and retries in a canvas",
		play: func(r *run) {
			a := celerySend(r, "pairs_while_busy", `{}`)
			worker := a.gatedWorker()
			r.open("revoke")
			r.await("task_revoked", 3)
			a.end(worker, "add 5 5")
		},
		normalize: anyOrder,
		want: celeryEvents(`add 2 2; add 3 3; add 5 5; backlog x20; chain: PENDING; chord: FAILURE ChordError; errback ChordError; exit 0
			expired countdown: REVOKED TaskRevokedError; gated ends; gated starts; left: 0; retry in a chord: SUCCESS 10
			task_retry shop.retries_with_priority; task_revoked shop.add x2; task_revoked shop.due; task_success shop.add x3
			task_success shop.gated; task_success shop.retries_with_priority; try 0 has priority 6; try 1 has priority 6`),
	},
	{
		name: "MemoryError",
		play: func(r *run) {
			a := celerySend(r, "out_of_memory", `{}`)
			worker := a.worker("-P", "solo")
			if r.backend == redis {
				r.note("exit %d", r.awaitExit(worker))
				worker = a.worker("-P", "solo")
			}
			a.end(worker)
		},
		want:        celeryEvents(`raises memory; errback MemoryError; task_failure shop.raises; exit 1; backlog x20; exit 0; memory: FAILURE MemoryError; left: 0`),
		qserver:     celeryEvents(`raises memory; errback MemoryError; task_failure shop.raises; backlog x20; exit 0; memory: FAILURE MemoryError; left: 0`),
		improvement: "the worker keeps running",
	},
	{
		name: "revoke while no worker is up",
		play: func(r *run) {
			a := celerySend(r, "revoked_without_a_worker", `{}`)
			worker := a.worker("-P", "solo")
			r.await("task_", 3)
			a.end(worker)
		},
		normalize: anyOrder,
		want: celeryEvents(`add 1 1; add 2 2; add 3 3; backlog x20; delayed: SUCCESS 4; exit 0; left: 0; ready: SUCCESS 2; stamped: SUCCESS 6
			task_success shop.add x3`),
		qserver: celeryEvents(`backlog x20; delayed: REVOKED TaskRevokedError; exit 0; left: 0; ready: REVOKED TaskRevokedError
			stamped: REVOKED TaskRevokedError; task_revoked shop.add x3`),
		improvement: "the revocation is not lost",
	},
	{
		name: "failed chord with a group as its body",
		play: func(r *run) {
			a := celerySend(r, "chord_with_a_group_body", `{}`)
			a.end(a.worker())
			if r.backend == qserver && r.count("first: FAILURE")+r.count("second: FAILURE") != 2 {
				r.Error("the body's tasks have not failed")
			}
		},
		normalize: func(events []string) []string { // on Redis, Celery both revokes and fails the body's tasks, and the last write wins
			for i, event := range events {
				if name, state, _ := strings.Cut(event, ": "); strings.HasPrefix(state, "REVOKED") || strings.HasPrefix(state, "FAILURE") {
					events[i] = name + " has ended"
				}
			}
			return events
		},
		want: celeryEvents(`raises unexpected; task_failure shop.raises; add 0 0; task_success shop.add; backlog x20; exit 0
			first has ended; second has ended; left: 0`),
	},
	{
		name: "warm shutdown",
		play: func(r *run) {
			a := celerySend(r, "gated", `{}`)
			worker := a.gatedWorker()
			worker.Signal(syscall.SIGTERM)
			a.awaitFile("stopping")
			r.open("gate")
			r.note("exit %d", r.awaitExit(worker))
			a.end(a.worker("-P", "solo"))
		},
		want: celeryEvents(`gated starts; gated ends; task_success shop.gated; exit 0; backlog x20; exit 0; gated: SUCCESS; left: 0`),
	},
	{
		name: "cold shutdown",
		play: func(r *run) {
			a := celerySend(r, "gated", `{}`)
			worker := a.gatedWorker()
			worker.Signal(syscall.SIGQUIT)
			r.awaitExit(worker)
			r.open("gate")
			a.end(a.worker("-P", "solo"))
		},
		want:        celeryEvents(`gated starts; task_retry shop.gated; backlog x20; exit 0; gated: RETRY Retry; left: 0`),
		qserver:     celeryEvents(`gated starts x2; gated ends; task_success shop.gated; backlog x20; exit 0; gated: SUCCESS; left: 0`),
		improvement: "the interrupted task is not lost",
	},
	{
		name: "killed worker",
		play: func(r *run) {
			a := celerySend(r, "gated", `{}`)
			a.configure(map[string]any{"max_deliveries": 1})
			a.gatedWorker().Kill()
			a.awaitQueue(func(q harness.QueueState) bool { return q.Reserved == 0 })
			r.open("gate")
			worker := a.worker("-P", "solo")
			r.await("backlog", map[backend]int{redis: celeryBacklog - celeryPrefetch, qserver: celeryBacklog}[r.backend])
			a.stop(worker)
		},
		want:        celeryEvents(`gated starts; backlog x16; exit 0; gated: PENDING; left: 0`),
		qserver:     celeryEvents(`gated starts x2; gated ends; task_success shop.gated; backlog x20; exit 0; gated: SUCCESS; left: 0`),
		improvement: "the running task is not lost, and the prefetched ones do not wait for the visibility timeout",
	},
	{
		name: "killed child with explicit settings",
		play: func(r *run) {
			a := celerySend(r, "configured_kills", `{}`)
			a.configure(map[string]any{"backoff": "fixed:1ms"})
			a.end(a.worker(), "task_success shop.killed_and_rejected", "task_failure shop.killed_and_failed", "task_failure shop.killed_after_ack")
		},
		normalize: anyOrder,
		want: celeryEvents(`backlog x20; errback WorkerLostError x2; exit 0; left: 0
			shop.killed_after_ack; shop.killed_after_ack: FAILURE WorkerLostError
			shop.killed_and_failed; shop.killed_and_failed: FAILURE WorkerLostError
			shop.killed_and_rejected x2; shop.killed_and_rejected: SUCCESS
			task_failure shop.killed_after_ack; task_failure shop.killed_and_failed; task_success shop.killed_and_rejected`),
	},
	{
		name: "killed child",
		play: func(r *run) {
			a := celerySend(r, "kills", `{}`)
			a.configure(map[string]any{"backoff": "fixed:1ms", "max_deliveries": 2})
			worker := a.worker()
			r.until("the end of both tasks", func() bool { return r.count("task_failure shop.killed")+r.count("task_success shop.killed") == 2 })
			a.end(worker)
		},
		normalize: anyOrder,
		want: celeryEvents(`add 1 1; always: FAILURE WorkerLostError; backlog x20; chord: FAILURE ChordError; errback WorkerLostError; exit 0
			killed always; killed once; left: 0; once: FAILURE WorkerLostError; task_failure shop.killed x2; task_success shop.add`),
		qserver: celeryEvents(`add 1 1; always: FAILURE WorkerLostError; backlog x20; chord: FAILURE ChordError; errback WorkerLostError; exit 0
			killed always x2; killed once x2; left: 0; once: SUCCESS; task_failure shop.killed; task_success shop.add; task_success shop.killed`),
		limit: "A task whose child process is lost runs again",
	},
}
