//go:build e2e

package differential

import (
	"os/exec"
	"strconv"
	"testing"

	"qserver/e2e/support/testmode"
)

const railsOutageThreads = 3

const railsOutageTables = `CREATE TABLE orders (id serial PRIMARY KEY);
	CREATE TABLE delayed_jobs (id serial PRIMARY KEY, priority int NOT NULL DEFAULT 0, attempts int NOT NULL DEFAULT 0,
		handler text, last_error text, run_at timestamp, locked_at timestamp, failed_at timestamp, locked_by text,
		queue text);`

// TestOutagesOfRails has Delayed Job and Sidekiq as its controls.
func TestOutagesOfRails(t *testing.T) {
	discarding := railsOnPostgres("discard_on", "DiscardingJob")
	discarding.ciFault = "stopped"

	outageTable(t, railsOnPostgres("database", "OutageJob"), discarding, outageApp{
		name: "redis", store: redisStore, queue: "default", threads: railsOutageThreads,
		produce: func(*outage) {}, // the first worker enqueues the jobs, which saves a boot
		worker:  railsOutageWorker("OutageJob"),
		waiting: func(o *outage) int { return railsCount(o, o.redisCLI("LLEN", "queue:default")) },
		failed:  func(o *outage) int { return railsCount(o, o.redisCLI("ZCARD", "dead")) },

		// A full Redis still lets Sidekiq pop jobs, but not store their failures.
		controlLoses: []string{"out of memory"},
	})
}

// TestRailsWithoutOutage checks failures that resemble an outage of PostgreSQL. They must neither stop the worker nor be
// repeated forever.
func TestRailsWithoutOutage(t *testing.T) {
	t.Parallel()
	for _, test := range []struct {
		name, job, role  string
		minDead, maxDead int
	}{
		{"read-only by design", "OutageJob", "SET default_transaction_read_only = on", 12, 12},
		{"stale connection", "DemotingJob", "LOGIN", 1, railsOutageThreads},
	} {
		t.Run(test.name, func(t *testing.T) {
			testmode.NeedFull(t) // in CI, the gem's own tests cover these with SQLite
			t.Parallel()
			o := newOutage(t, qserver, postgresStore)
			o.env = append(o.env, "TEST_JOBS=12")
			o.sql(railsOutageTables)
			o.postgres.Do("postgres", "ALTER ROLE app "+test.role)
			o.open("down")

			o.start(railsOutageWorker(test.job)(o))
			o.await("waiting", 3)
			o.until("an empty queue", func() bool {
				state := o.server.State(t, "default")
				return state.Ready+state.Reserved+state.Delayed == 0
			})
			if dead := o.server.State(t, "default").Dead; dead < test.minDead || dead > test.maxDead {
				t.Errorf("%d of 12 jobs are dead letters, want %d to %d", dead, test.minDead, test.maxDead)
			}
		})
	}
}

func railsOnPostgres(name, job string) outageApp {
	count := func(condition string) func(*outage) int {
		return func(o *outage) int { return railsCount(o, o.sql("SELECT count(*) FROM delayed_jobs WHERE "+condition)) }
	}
	return outageApp{
		name: name, store: postgresStore, queue: "default", threads: railsOutageThreads,
		produce: func(o *outage) { o.sql(railsOutageTables) }, // the first worker enqueues the jobs
		worker:  railsOutageWorker(job),
		waiting: count("locked_at IS NULL AND failed_at IS NULL"),
		failed:  count("failed_at IS NOT NULL"),
	}
}

// railsOutageWorker returns the command of a worker for jobs of this class. On qserver, it has a supervisor.
func railsOutageWorker(job string) func(*outage) *exec.Cmd {
	threads := strconv.Itoa(railsOutageThreads)
	return func(o *outage) *exec.Cmd {
		argv := []string{"ruby", "outage.rb", threads}
		switch o.backend {
		case qserver:
			argv = []string{"gems/bin/qserver-worker", "--lease", "600", "--concurrency", threads, "-q", "default", "outage.rb"}
		case redis:
			argv = []string{"sidekiq", "-r", "./outage.rb", "-c", threads}
		}

		cmd := railsCommand(o.run, "", argv[0], argv[1:]...)
		cmd.Env = append(cmd.Env, "TEST_JOB="+job)
		return cmd
	}
}

func railsCount(o *outage, reply string) int {
	o.Helper()
	n, err := strconv.Atoi(reply)
	if err != nil {
		o.Fatalf("the store replied %q, want a number", reply)
	}
	return n
}
