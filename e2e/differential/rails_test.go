//go:build e2e

package differential

import (
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"

	"qserver/e2e/support/harness"
)

// railsCommand runs a program in testdata/rails, which evaluates the Ruby code in enqueue after it has booted.
func railsCommand(r *run, enqueue, program string, args ...string) *exec.Cmd {
	argv := harness.Stable.Argv(r, program, args...)
	cmd := exec.Command(argv[0], argv[1:]...)
	cmd.Dir = harness.RubyApp(r, harness.Stable, "testdata/rails")
	cmd.Env = append(harness.Environ(), "GEM_HOME="+filepath.Join(cmd.Dir, "gems"), "RAILS_ENV=production", "TEST_ENQUEUE="+enqueue)
	return cmd
}

// railsWorker starts a worker with one thread. On qserver, backoff is the seconds until the retry of an unhandled exception.
func railsWorker(r *run, backoff, enqueue string) *harness.Process {
	if r.backend == redis {
		return r.start(railsCommand(r, enqueue, "sidekiq", "-r", ".", "-c", "1", "-t", "600", "-q", "high", "-q", "default", "-q", "last"))
	}
	return r.start(railsCommand(r, enqueue, "gems/bin/qserver-worker", "--lease", "600", "--backoff", backoff,
		"config/environment.rb", "high", "default", "last"))
}

// railsJobs returns a scenario that runs the jobs of some Ruby code, with a backlog behind them.
func railsJobs(enqueue string) func(*run) {
	return func(r *run) { railsDrain(r, "3600", enqueue+"; backlog") }
}

// railsDrain runs a worker until the queues have no ready job.
func railsDrain(r *run, backoff, enqueue string) *harness.Process {
	w := railsWorker(r, backoff, enqueue+"; LastJob.perform_later")
	railsAwait(r, w, "left")
	return w
}

func railsAwait(r *run, worker *harness.Process, event string) {
	r.until("the event "+event, func() bool { return r.count(event) > 0 || !worker.Running() })
	if r.count(event) == 0 {
		r.Fatalf("the worker exited before the event %q", event)
	}
}

// railsBlockedJob starts a worker, and returns once it runs a job that waits for the gate "finish".
func railsBlockedJob(r *run) *harness.Process {
	w := railsWorker(r, "0.001", `CodeJob.perform_later('event "start"; await_gate "finish"; event "end"'); backlog`)
	railsAwait(r, w, "start")
	return w
}

// railsStop sends SIGTERM during a job, and leaves the backlog to a second worker.
func railsStop(r *run) {
	w := railsWorker(r, "3600", `CodeJob.perform_later('event "start"; await_stop; event "end"'); backlog`)
	railsAwait(r, w, "start")
	w.Signal(syscall.SIGTERM)
	r.note("exit status %d", r.awaitExit(w))
	railsDrain(r, "3600", "")
}

func railsKill(r *run) {
	w := railsBlockedJob(r)
	w.Kill()
	r.note("killed")
	r.open("finish")
	if r.backend == qserver {
		r.until("the job's retry to be due", func() bool { return r.server.State(r, "default").Ready == 21 })
	}
	railsDrain(r, "3600", "")
}

func railsServerRestart(r *run) {
	w := railsBlockedJob(r)
	r.server.Stop()
	r.open("finish")
	r.await("end", 1)
	r.startServer()
	r.await("backlog", 20)
	w.Signal(syscall.SIGTERM)
	r.note("exit status %d", r.awaitExit(w))
}

// railsCacheOutage stops the application's cache until every job of a backlog has failed once.
func railsCacheOutage(r *run) {
	cache := r.startNeighbour()
	w := railsWorker(r, "0.001", `CacheJob.cache = RedisClient.new(url: "`+cache.url()+`", timeout: 50)
		CodeJob.perform_later('CacheJob.cache.call("PING"); event "connected"; await_gate "down"')
		[CacheRetryOnJob, CacheJob, CacheOneRetryJob].each { |type| 10.times { type.perform_later } }
		CodeJob.perform_later('event "all failed"; await_gate "up"'); DueJob.perform_later; LastJob.perform_later`)
	railsAwait(r, w, "connected")

	cache.stop()
	r.open("down")
	railsAwait(r, w, "all failed")

	cache.start()
	r.open("up")
	railsAwait(r, w, "left")
}

// railsEnqueueInOutage enqueues a job while the server is down. With wait, qserver's client may retry until it is back.
func railsEnqueueInOutage(wait bool) func(*run) {
	return func(r *run) {
		if !wait {
			r.url = strings.Replace(r.url, "retry=50", "retry=0", 1)
		}
		r.server.Stop()
		w := railsWorker(r, "3600", `event "enqueue"
			begin; CodeJob.perform_later('event "job"'); event "stored"; rescue StandardError; event "raised"; end
			await_gate "up"; backlog; LastJob.perform_later`)
		if railsAwait(r, w, "enqueue"); !wait || r.backend == redis {
			r.await("raised", 1)
		}
		r.startServer()
		r.open("up")
		railsAwait(r, w, "left")
	}
}
