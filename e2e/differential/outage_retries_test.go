//go:build e2e

package differential

import (
	"os/exec"
	"strconv"
	"strings"
	"testing"
	"time"

	"qserver/e2e/support/testmode"
)

// The jobs of these applications have two attempts, and note "attempt NUMBER" in each run. They fail the first for a reason
// of their own, and their framework retries them an hour later. They then behave as those of any [outageApp]. Celery's
// retries have no delay, because its worker would wait for their ETA even after a redrive.
var retryingApps = []outageApp{
	{
		name: "Rails", queue: "default",
		produce: func(o *outage) { o.sql(railsOutageTables) }, // the first worker enqueues the jobs
		worker:  railsOutageWorker("RetriedJob"),
	},
	{
		name: "Celery", queue: "celery",
		produce: func(o *outage) {
			o.env = append(o.env, "TEST_JOB=retried")
			celeryOutage("", "django", "prefork", postgresStore).produce(o)
		},
		worker: celeryOutage("", "django", "prefork", postgresStore).worker,
	},
	{
		name: "Laravel", queue: "default",
		produce: func(o *outage) {
			o.sql(`CREATE TABLE runs (job int);
				CREATE TABLE failed_jobs (id serial, uuid text, connection text, queue text, payload text, exception text, failed_at timestamp);`)
			laravelRun(o.run, `foreach (range(1, getenv('TEST_JOBS')) as $i) {
				dispatch(new Job('job', `+phpRetriedJob(`DB::table("runs")->insert(["job" => $i]);`)+`, tries: 2, backoff: 3600));
			}`)
		},
		worker: func(o *outage) *exec.Cmd { return laravelArtisan(o.run, "queue:work", "--sleep=0.05", "--timeout=0") },
	},
	{
		name: "Symfony", queue: "patient",
		produce: func(o *outage) {
			o.sql("CREATE TABLE runs (job int)")
			symfonyRun(o.run, `foreach (range(1, getenv('TEST_JOBS')) as $i) {
				$this->send(new Task('job', `+phpRetriedJob(`$this->database->insert("runs", ["job" => $i]);`)+`), 'patient');
			}`)
		},
		worker: func(o *outage) *exec.Cmd { return symfonyWorker(o.run, "patient") },
	},
}

func phpRetriedJob(write string) string {
	return phpOutageJob(`note("attempt $i"); if (!isOpen("failed$i")) { open("failed$i"); throw new \Exception(); } ` + write)
}

// TestRetriesInAnOutage stops PostgreSQL while every job of the backlog is a retry on its last attempt.
func TestRetriesInAnOutage(t *testing.T) {
	t.Parallel()
	for _, app := range retryingApps {
		t.Run(app.name, func(t *testing.T) {
			testmode.NeedFull(t)
			t.Parallel()

			o := newOutage(t, qserver, postgresStore)
			app.produce(o)
			superviseUntil := func(what string, done func() bool) {
				o.until(what, func() bool {
					o.supervise(app.worker)
					return done()
				})
			}
			if app.name == "Celery" {
				superviseUntil("the retries", func() bool { return o.count("waiting") == 2 }) // one for each process
			} else {
				o.open("down") // the delay holds the retries
				superviseUntil("the retries", func() bool { return o.server.State(t, app.queue).Delayed == outageJobs })
			}

			restart := postgresFaults[0].begin(o)
			began := time.Now()
			o.open("down")
			o.server.API(t, "POST queues/"+app.queue+"/actions", map[string]string{"do": "redrive", "state": "delayed"})
			superviseUntil("the end of the outage", func() bool {
				return time.Since(began) > outageLength && strings.Contains(o.workerOutput(), "does not accept writes")
			})
			if waiting := o.server.MustRun(t, "peek", app.queue, "-state", "all", "-n", "100", "-json"); !strings.Contains(waiting, "give-back 1 at") {
				t.Errorf("no retry has its first give-back:\n%s", waiting)
			}

			restart()
			superviseUntil("an empty queue", func() bool {
				state := o.server.State(t, app.queue)
				return state.Ready+state.Reserved+state.Delayed == 0
			})
			o.checkRetries(app)
		})
	}
}

// checkRetries verifies that each job has succeeded once, and that its retry ran at most six times.
func (o *outage) checkRetries(app outageApp) {
	counts := map[string]int{}
	for _, event := range o.events() {
		counts[event]++
	}

	var lost, repeated, givenBack, mostRuns int
	for number := 1; number <= outageJobs; number++ {
		successes, runs := counts["ran "+strconv.Itoa(number)], counts["attempt "+strconv.Itoa(number)]-1
		if successes == 0 {
			lost++
		} else if successes > 1 {
			repeated++
		}
		givenBack += runs - successes
		mostRuns = max(mostRuns, runs)
	}

	dead := o.server.State(o.T, app.queue).Dead
	o.Logf("of %d retries, %d were lost, %d repeated and %d buried; %d runs failed in the outage, and the most runs were %d",
		outageJobs, lost, repeated, dead, givenBack, mostRuns)
	if lost+repeated+dead > 0 || mostRuns > 6 {
		o.Error("want each retry to succeed once, within six runs")
	}
}
