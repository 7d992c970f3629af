//go:build e2e

package differential

import (
	"os/exec"
	"path/filepath"
	"strconv"
	"testing"

	"qserver/e2e/support/harness"
	"qserver/e2e/support/testmode"
)

func TestOutagesOfCelery(t *testing.T) {
	redisBackend := celeryOutage("Redis backend", "redis", "prefork", redisStore)
	redisBackend.ciFault = "read-only"

	outageTable(t,
		redisBackend,
		celeryOutage("PostgreSQL backend", "sqlalchemy", "prefork", postgresStore),
		celeryOutage("Django backend", "django-db", "threads", postgresStore),
		celeryOutage("Django database", "django", "prefork", postgresStore),
	)
}

// TestCeleryWithoutDatabase repeats the package's test of early acks with a real Django and PostgreSQL.
func TestCeleryWithoutDatabase(t *testing.T) {
	testmode.NeedFull(t)
	t.Parallel()

	app, stopped := celeryOutage("early acks", "django-early-acks", "prefork", postgresStore), postgresFaults[0]
	o := newOutage(t, qserver, app.store)
	o.play(app, stopped)
	o.check(app, stopped)
}

// celeryControlLoses lists the faults in which Celery on its old broker fails or strands the tasks that it has prefetched.
var celeryControlLoses = []string{
	"stopped", "read-only", "standby", "no free connection",
	"out of memory", "too few replicas", "busy with a script", "changed password",
}

// celeryOutage returns testdata/celery/outage.py, with use as its TEST_STORE.
func celeryOutage(name, use, pool string, store storeKind) outageApp {
	python := func(o *outage, args ...string) *exec.Cmd { return celeryPython(o, "TEST_STORE="+use, args...) }

	return outageApp{
		name:    name,
		store:   store,
		queue:   "celery",
		threads: 2,
		produce: func(o *outage) {
			if use == "django" || use == "django-early-acks" {
				o.sql("CREATE TABLE runs (number integer)")
			}
			o.produceForCelery(python(o, "outage.py"))
		},
		worker: func(o *outage) *exec.Cmd {
			return python(o, "-m", "celery", "-A", "outage", "worker", "-P", pool, "-c", "2", "--without-mingle", "--without-gossip")
		},
		failed:       celeryFailures,
		waiting:      celeryWaiting,
		controlLoses: celeryControlLoses,
	}
}

// celeryPython runs Python in testdata/celery, with a further variable in its environment.
func celeryPython(o *outage, variable string, args ...string) *exec.Cmd {
	argv := append(harness.Newest.Argv(o.T, "python3"), args...)
	cmd := exec.Command(argv[0], argv[1:]...)
	cmd.Dir = harness.PythonApp(o.T, harness.Newest, "testdata/celery")
	cmd.Env = append(harness.Environ(), variable, "PYTHONPATH="+filepath.Join(cmd.Dir, "site"))
	return cmd
}

// produceForCelery runs a producer, whose tasks get a single attempt.
func (o *outage) produceForCelery(cmd *exec.Cmd) {
	if o.backend == qserver {
		o.server.API(o.T, "PATCH queues/celery/settings", map[string]any{"max_deliveries": 1})
	}

	producer := o.start(cmd)
	if status := o.awaitExit(producer); status != 0 {
		o.Fatalf("the producer exited with %d:\n%s", status, producer.Output())
	}
}

// celeryFailures counts the control's failed tasks. On qserver, it checks that no task ran again to store its result.
func celeryFailures(o *outage) (failed int) {
	counts := map[string]int{}
	for _, event := range o.events() {
		counts[event]++
	}

	for number := 1; number <= outageJobs; number++ {
		if counts["failed "+strconv.Itoa(number)] > 0 {
			failed++
		}
		if runs := counts["ran "+strconv.Itoa(number)]; runs > 1 && o.backend == qserver {
			o.Errorf("task %d ran %d times, want once", number, runs)
		}
	}
	return failed
}

func celeryWaiting(o *outage) int {
	var reply string
	if o.redis != nil {
		reply = o.redisCLI("LLEN", "celery")
	} else {
		reply = o.sql("SELECT count(*) FROM kombu_message JOIN kombu_queue q ON q.id = queue_id WHERE visible AND q.name = 'celery'")
	}

	count, err := strconv.Atoi(reply)
	if err != nil {
		return outageJobs // the store is still starting
	}
	return count
}
