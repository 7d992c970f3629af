//go:build e2e

package differential

import (
	"fmt"
	"os/exec"
	"slices"
	"testing"

	"qserver/e2e/support/testmode"
)

// The jobs of these applications are numbered from 1 to TEST_JOBS. A job notes "run", works for 50 ms, and has its
// framework retry it at once. When the gate "enough" is open, it notes "done NUMBER" instead.
var everRetryingApps = []outageApp{
	{
		name: "Rails", queue: "default",
		produce: func(o *outage) {
			o.finish(railsCommand(o.run, `(1..Integer(ENV["TEST_JOBS"])).each do |number|
				CodeJob.perform_later(<<~'RUBY', number)
					event "run"
					sleep 0.05
					File.exist?(File.join(ENV["TEST_DIR"], "enough")) ? event("done #{args.first}") : retry_job
				RUBY
			end`, "ruby", "config/environment.rb"))
		},
		worker: func(o *outage) *exec.Cmd {
			return railsCommand(o.run, "", "gems/bin/qserver-worker", "config/environment.rb", "default")
		},
	},
	{
		name: "Celery", queue: "celery",
		produce: func(o *outage) { o.finish(celeryPython(o, "TEST_STORE=none", "retrying.py")) },
		worker: func(o *outage) *exec.Cmd {
			return celeryPython(o, "TEST_STORE=none",
				"-m", "celery", "-A", "retrying", "worker", "-c", "1", "--without-mingle", "--without-gossip")
		},
	},
	{
		name: "Laravel", queue: "default",
		produce: func(o *outage) {
			laravelRun(o.run, phpEverRetrying(`dispatch(new Job('job', $code, tries: 0));`, `$this->release()`))
		},
		worker: func(o *outage) *exec.Cmd { return laravelArtisan(o.run, "queue:work", "--sleep=0.05") },
	},
	{
		name: "Symfony", queue: "async",
		produce: func(o *outage) {
			symfonyRun(o.run, phpEverRetrying(`$this->send(new Task('job', $code));`,
				`throw new Errors\RecoverableMessageHandlingException(retryDelay: 1)`))
		},
		worker: func(o *outage) *exec.Cmd { return symfonyWorker(o.run, "async") },
	},
}

// phpEverRetrying returns a producer's code. dispatch enqueues $code, and retry is the expression that retries a job.
func phpEverRetrying(dispatch, retry string) string {
	return `foreach (range(1, getenv('TEST_JOBS')) as $i) {
		$code = "note('run'); usleep(50_000); isOpen('enough') ? note('done $i') : " . '` + retry + `;';
		` + dispatch + `
	}`
}

// TestRetriesThroughCrashes kills the server just after jobs have started, which loses their reservations.
func TestRetriesThroughCrashes(t *testing.T) {
	t.Parallel()
	const jobs = 4
	for _, app := range everRetryingApps {
		t.Run(app.name, func(t *testing.T) {
			t.Parallel()
			o := &outage{run: newRun(t, qserver, "-sync", "always")}
			o.env = []string{fmt.Sprint("TEST_JOBS=", jobs)}
			o.server.API(t, "PATCH queues/"+app.queue+"/settings", map[string]any{"max_items": 100}) // lists the empty queue

			// There are two workers, because Celery's recognizes a task that returns to it.
			second := &outage{run: o.run}
			superviseUntil := func(what string, done func() bool) {
				o.until(what, func() bool {
					o.supervise(app.worker)
					second.supervise(app.worker)
					return done()
				})
			}
			awaitRuns := func() {
				want := o.count("run") + jobs
				superviseUntil("further runs", func() bool { return o.count("run") > want })
			}

			superviseUntil("the workers", func() bool { return o.server.State(t, app.queue).Waiters == 2 })
			app.produce(o)
			awaitRuns()
			for kill := range testmode.Size(12, 3) {
				o.server.Kill()
				o.startServer()
				awaitRuns()
				if state := o.server.State(t, app.queue); state.Items != jobs || state.Dead != 0 {
					t.Fatalf("after %d kills there are %d jobs and %d dead letters, want %d and 0", kill+1, state.Items, state.Dead, jobs)
				}
			}

			o.open("enough")
			superviseUntil("an empty queue", func() bool { return o.server.State(t, app.queue).Items == 0 })
			for number := 1; number <= jobs; number++ {
				if !slices.Contains(o.events(), fmt.Sprint("done ", number)) { // a run that has lost its reservation may note it too
					t.Errorf("job %d has left the server without a success", number)
				}
			}
		})
	}
}
