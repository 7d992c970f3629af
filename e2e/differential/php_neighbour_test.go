//go:build e2e

package differential

import (
	"os/exec"
	"strings"
)

// phpOutage stops a neighbour while the job "first" waits at the gate "down". It starts the neighbour again once two workers
// have exited. Like a supervisor, it replaces the workers that exit, until done reports true.
func phpOutage(r *run, n *neighbour, command func() *exec.Cmd, done func() bool) {
	worker := r.start(command())
	exits := 0
	supervise := func() {
		if !worker.Running() {
			exits++
			worker = r.start(command())
		}
	}

	r.await("first", 1)
	n.stop()
	r.open("down")
	r.until("a worker to notice the outage", func() bool {
		supervise()
		return exits >= 2 || done()
	})

	n.start()
	r.until("the end of all jobs", func() bool {
		supervise()
		return done()
	})
	r.Logf("%d workers exited", exits)
}

func phpWithEnv(cmd *exec.Cmd, env ...string) *exec.Cmd {
	cmd.Env = append(cmd.Env, env...)
	return cmd
}

var laravelNeighbourScenarios = []scenario{
	{
		name: "outage of the failed job store",
		play: func(r *run) {
			laravelPlay(`
				dispatch(new Job('bad', 'DB::unprepared("alter table failed_jobs rename to hidden"); throw new Exception;'));
				backlog('DB::unprepared("alter table hidden rename to failed_jobs");');`)(r)
			if r.backend == qserver {
				r.note("%d dead", r.server.State(r.T, "default").Dead)
			}
		},
		want:        []string{"bad 1", "bad failed: Exception", "backlog 1 x40", "0 left, 0 in failed_jobs"},
		qserver:     []string{"bad 1", "bad failed: Exception", "backlog 1 x40", "0 left, 0 in failed_jobs", "1 dead"},
		improvement: "the job is kept as a dead letter, where Redis loses it",
	},
}

// phpBacklogOnly is a normalize function for scenarios in which the other jobs run as often as the timing lets them.
func phpBacklogOnly(events []string) (backlog []string) {
	for _, event := range anyOrder(events) {
		if strings.HasPrefix(event, "backlog") {
			backlog = append(backlog, event)
		}
	}
	return backlog
}

var symfonyNeighbourScenarios = []scenario{
	{
		name: "outage of the rate limiter",
		play: func(r *run) {
			n := r.remainingRedis()
			if r.backend == qserver { // a message that has not started must not use up a delivery
				r.server.API(r.T, "PATCH queues/locked/settings", map[string]int{"max_deliveries": 1})
			}
			symfonyRun(r, `
				$this->send(new Task('first', 'gate("down");'), 'locked');
				$this->backlog('locked');
				$this->send(new Task('last'), 'locked');`)

			worker := func() *exec.Cmd { return phpWithEnv(symfonyWorker(r, "locked"), "LOCK_DSN="+n.url()) }
			phpOutage(r, n, worker, func() bool { return r.count("last") > 0 })
		},
		normalize: phpBacklogOnly,
		want:      []string{"backlog x20"},
	},
	{
		name: "outage that ends before its message fails",
		play: func(r *run) {
			n := r.startNeighbour()
			symfonyRun(r, `$this->backlog('plain'); $this->send(new Task('first', '
				$store = Symfony\Component\Lock\Store\StoreFactory::createStore(getenv("LOCK_DSN"));
				$lock = (new Symfony\Component\Lock\LockFactory($store))->createLock("key", autoRelease: false);
				$lock->acquire();
				note("connected");
				gate("down");
				try { $lock->acquire(); } catch (Exception) { note("broken"); }
				gate("up");
				$lock->acquire();'), 'plain');`)

			worker := r.start(phpWithEnv(symfonyWorker(r, "plain"), "LOCK_DSN="+n.url()))
			r.await("connected", 1)
			n.stop()
			r.open("down")
			r.await("broken", 1)
			n.start()
			r.open("up")
			r.await("first", 2) // its start and its failure
			if r.backend == qserver {
				r.awaitExit(worker)
				r.note("exited")
			}
		},
		normalize:   anyOrder,
		want:        []string{"backlog x20", "broken", "connected", "first", "first given up after attempt 1"},
		qserver:     []string{"backlog x20", "broken", "connected", "exited", "first", "first given up after attempt 1"},
		improvement: "a worker whose connection stays broken fails no further messages",
	},
	{
		name: "outage of the restart signal",
		play: func(r *run) {
			n := r.remainingRedis()
			cache := "CACHE_DSN=" + n.url()
			symfonyRun(r, `$this->send(new Task('first', 'gate("down");'));`)
			worker := r.start(phpWithEnv(symfonyWorker(r, "async"), cache))
			r.await("first", 1)
			n.stop()
			r.open("down")
			r.awaitExit(worker)

			// The replacement must see a later deploy. Only on qserver can it start during the outage.
			if r.backend == redis {
				n.start()
			}
			worker = r.start(phpWithEnv(symfonyWorker(r, "async"), cache))
			symfonyRun(r, "$this->backlog();")
			r.await("backlog", 20)
			if r.backend == qserver {
				n.start()
			}
			r.finish(phpWithEnv(symfonyConsole(r, "messenger:stop-workers"), cache))
			r.awaitExit(worker)
		},
		normalize: phpBacklogOnly,
		want:      []string{"backlog x20"},
	},
	{
		name: "outage of the failure transport",
		play: func(r *run) {
			n := r.startNeighbour()
			failed := "DSN_failed=" + n.url() + "/failed"
			phpShortenBackoff(r, "async")
			symfonyRun(r, `
				$this->send(new Task('first', 'gate("down"); throw new Errors\UnrecoverableMessageHandlingException;'));
				$this->backlog();`)

			worker := func() *exec.Cmd { return phpWithEnv(symfonyWorker(r, "async"), failed, "NOTE_STORED=1") }
			phpOutage(r, n, worker, func() bool {
				if r.backend == qserver { // the message does not run again
					return r.count("backlog") == 20 && r.server.State(r.T, "async").Dead == 1
				}
				return r.count("backlog") == 20 && r.count("first stored") == 1
			})
		},
		normalize: phpBacklogOnly,
		want:      []string{"backlog x20"},
	},
}
