//go:build e2e

package differential

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"qserver/e2e/support/harness"
)

const laravelFakeClock = `require_once base_path('clock.php');`

// laravelWantEvents checks the events so far, in any order.
func laravelWantEvents(o *outage, when string, want ...string) {
	o.Helper()
	if got := collapse(slices.Sorted(slices.Values(o.events()))); !slices.Equal(got, want) {
		o.Fatalf("%s: got the events %q, want %q", when, got, want)
	}
}

// skipDelays makes the jobs that were given back ready, as if their delay had passed. It moves them away and back,
// because "retries -now" would also end their wait for the store.
func (o *outage) skipDelays(queue string) {
	o.Helper()
	if o.server.State(o.T, queue).Delayed == 0 {
		return
	}

	o.server.MustRun(o.T, "redrive", queue, "-state", "delayed", "-to", "aside")
	o.server.MustRun(o.T, "redrive", queue, "-state", "ready", "-to", "aside") // or they would overtake in their groups
	o.server.MustRun(o.T, "redrive", "aside", "-state", "ready", "-to", queue)
}

// Three jobs send a mail and then write, and one of them heads an ordered group. Each worker is a new process.
func TestLaravelJobsRememberAnOutage(t *testing.T) {
	t.Parallel()
	o := newOutage(t, qserver, postgresStore)
	o.server.API(t, "PATCH queues/default/settings", map[string]string{"group_limit": "ordered"})
	laravelRun(o.run, `$mail = fn () => new Job('mail', 'DB::select("SELECT 1");', tries: 1);
		Queue::bulk([$mail()->onGroup('order'), (new Job('second'))->onGroup('order'), $mail(), $mail()]);`)
	o.postgres.Stop(syscall.SIGINT)

	start := time.Now().Unix()
	workAt := func(second int64, workers int, options string) {
		o.skipDelays("default")
		var running []*harness.Process
		for range workers {
			env := []string{"BOOT=" + laravelFakeClock, fmt.Sprint("NOW=", start+second), "BLOCK_FOR=0"}
			running = append(running, laravelWork(o.run, options, env...))
		}
		for _, worker := range running {
			if status := o.awaitExit(worker); status != 0 {
				t.Fatalf("at %d s, a worker exited with %d:\n%s", second, status, worker.Output())
			}
		}
	}

	workAt(0, 4, "--once")
	workAt(59, 1, "--once")
	laravelWantEvents(o, "after 59 s", "mail 1 x3")
	workAt(60, 4, "--stop-when-empty")
	workAt(150, 1, "--once")
	laravelWantEvents(o, "after 150 s", "mail 1 x6")
	lastStart := time.Now()
	workAt(660, 1, "--stop-when-empty")
	laravelWantEvents(o, "after 11 minutes", "mail 1 x9")

	var list struct{ Messages []struct{ Due time.Time } }
	if err := json.Unmarshal(o.server.Fetch(t, "/api/v1/queues/default/messages?state=delayed"), &list); err != nil {
		t.Fatal(err)
	}
	if len(list.Messages) != 3 && time.Since(lastStart) < 15*time.Second { // the delay of a third give-back
		t.Errorf("got %d delayed jobs, want 3", len(list.Messages))
	}
	for _, message := range list.Messages {
		if delay := time.Until(message.Due); delay > 25*time.Second {
			t.Errorf("a job is due in %v, want it ready within 30 s of a recovery", delay)
		}
	}

	o.server.MustRun(t, "retries", "default", "-now")
	workAt(660, 1, "--stop-when-empty")
	laravelWantEvents(o, "after retries -now", "mail 1 x12")

	o.postgres.Start()
	workAt(661, 1, "--stop-when-empty")
	laravelWantEvents(o, "after the recovery", "mail 1 x15", "second 1")
	if state := o.server.State(t, "default"); state.Items+state.Dead != 0 {
		t.Errorf("got %+v, want an empty queue", state)
	}
}

// The handlers need no database, but Laravel's record of the batch does.
func TestLaravelChainInABatchDuringAnOutage(t *testing.T) {
	t.Parallel()
	o := newOutage(t, qserver, postgresStore)
	o.sql(`CREATE TABLE job_batches (id text PRIMARY KEY, name text, total_jobs int, pending_jobs int, failed_jobs int,
		failed_job_ids text, options text, cancelled_at int, created_at int, finished_at int)`)
	o.env = append(o.env, "BOOT="+laravelFakeClock+`config(['queue.batching.database' => 'pgsql']);`, "BLOCK_FOR=0")
	laravelRun(o.run, `Bus::batch([array_map(fn ($name) => new Job($name, tries: 1), ['a', 'b', 'c', 'd'])])
		->then(fn () => note('then'))
		->dispatch();`)

	o.postgres.Stop(syscall.SIGINT)
	o.awaitExit(laravelWork(o.run, "--stop-when-empty"))
	laravelWantEvents(o, "during the outage", "a 1", "b 1", "c 1", "d 1")

	o.postgres.Start()
	o.skipDelays("default")
	o.awaitExit(laravelWork(o.run, "--stop-when-empty"))
	laravelWantEvents(o, "after the outage", "a 1", "b 1", "c 1", "d 1", "then")
	if counts := o.sql("SELECT pending_jobs, failed_jobs FROM job_batches"); counts != "0|0" {
		t.Errorf("the batch has %s pending and failed jobs, want none", counts)
	}
}

// The outage ends after the pause, so the worker does not see that. Ten seconds later, a job fails for its own reason.
func TestLaravelChecksAgainAfterAnOutage(t *testing.T) {
	t.Parallel()
	o := newOutage(t, qserver, redisStore)
	laravelRun(o.run, `$write = 'app("redis")->set("key", 1);';
		dispatch(new Job('write', $write));
		dispatch(new Job('write', 'app("redis")->config("SET", "min-replicas-to-write", "1");' . $write));
		dispatch(new Job('repair', 'app("redis")->config("SET", "min-replicas-to-write", "0");
			Qserver\Internal\Outage\usleep(10_000_000);'));
		dispatch(new Job('bug', 'throw new LogicException;'));`)

	o.awaitExit(laravelWork(o.run, "--max-jobs=4", "BOOT="+laravelFakeClock))
	laravelWantEvents(o, "after 4 jobs", "bug 1", "bug failed: LogicException", "repair 1", "write 1 x2")
}

// Which database the check asks, and with which login, after a job has changed the configuration.
func TestLaravelChecksTheConfiguredDatabase(t *testing.T) {
	t.Parallel()
	o := newOutage(t, qserver, postgresStore)
	o.postgres.Do("postgres", "CREATE USER revoked NOLOGIN; CREATE DATABASE shop OWNER app")
	laravelRun(o.run, `$base = config('database.connections.pgsql');
		$check = function (string $name, array $boot, array $later, string $connection = 'pgsql') use ($base) {
			config(['database.connections.pgsql' => $boot + $base]);
			DB::purge('pgsql');
			$stores = new Qserver\Laravel\ApplicationStores(app());

			config(["database.connections.$connection" => $later + $boot + $base]);
			rescue(fn () => DB::connection($connection)->select('SELECT 1'), report: false);
			DB::purge($connection);
			$health = ($stores->all()['database pgsql'] ?? null)?->ask() ?? 'unused';
			note("$name: " . (str_contains($health, 'SQLSTATE') ? 'down' : $health));
		};
		$stopped = ['port' => 1];

		$check('renewed login', ['username' => 'revoked'], ['username' => 'app']);
		$check('renewed URL', ['url' => 'pgsql://revoked@localhost/app?host=' . $base['host']],
			['url' => 'pgsql://app@localhost/app?host=' . $base['host']]);
		$check('renewed writer', ['read' => [], 'write' => [['username' => 'revoked']]],
			['write' => [['username' => 'app']]]);
		$check('revoked login', ['username' => 'revoked'], []);
		$check('disabled tenant', [], ['username' => 'revoked']);
		$check('tenant elsewhere', [], $stopped);
		$check('tenant on the stopped server', $stopped, ['database' => 'shop']);
		$check('its own connection', $stopped, ['database' => 'shop'], 'tenant');
		$check('connection elsewhere', $stopped, ['port' => 5432], 'tenant');
		$check('placeholder', ['database' => 'none'], ['database' => 'shop'], 'tenant');`)

	want := []string{"renewed login: writable", "renewed URL: writable", "renewed writer: writable", "revoked login: down",
		"disabled tenant: writable", "tenant elsewhere: writable", "tenant on the stopped server: down",
		"its own connection: down", "connection elsewhere: unused", "placeholder: writable"}
	if got := o.events(); !slices.Equal(got, want) {
		t.Errorf("got:\n%s\nwant:\n%s", strings.Join(got, "\n"), strings.Join(want, "\n"))
	}
}
