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

// PostgreSQL holds failed_jobs. The declined payments need no database, unlike the jobs between them.
func TestLaravelOwnFailureDuringAnOutage(t *testing.T) {
	t.Parallel()
	o := newOutage(t, qserver, postgresStore)
	o.env = append(o.env, "BOOT="+laravelFakeClock, "BLOCK_FOR=0")
	laravelRun(o.run, `$query = fn () => new Job('query', 'DB::select("SELECT 1"); note("done");', tries: 1);
		$throw = 'throw new RuntimeException("Connection refused");';
		Queue::bulk([
			new Job('thrown', $throw, tries: 1),
			$query(),
			new Job('ended', '$this->fail();', tries: 3),
			$query(),
			new Job('quoted', 'try { DB::select("SELECT 1"); } catch (Exception $e) { throw new Exception("import: {$e->getMessage()}"); }', tries: 1),
			new Job('expired', retryUntil: 1, onFailure: 'DB::select("SELECT 1");'),
			new Job('unlocked', 'try { ' . $throw . ' } finally { DB::select("SELECT 1"); }', tries: 1),
		]);`)

	o.postgres.Stop(syscall.SIGINT)
	o.awaitExit(laravelWork(o.run, "--max-jobs=7"))
	if state := o.server.State(t, "default"); state.Dead != 3 || state.Ready+state.Delayed != 4 {
		t.Fatalf("got %+v, want 3 dead letters and 4 waiting jobs", state)
	}

	o.postgres.Start()
	o.skipDelays("default")
	o.awaitExit(laravelWork(o.run, "--stop-when-empty"))
	laravelWantEvents(o, "after the outage", "done x2", "ended 1", "ended failed: no reason", "expired failed: MaxAttemptsExceededException",
		"query 1 x4", "quoted 1 x2", "thrown 1", "thrown failed: RuntimeException", "unlocked 1", "unlocked failed: QueryException")
}

// Which database the check asks, and with which login, after a job has changed the configuration.
func TestLaravelChecksTheConfiguredDatabase(t *testing.T) {
	t.Parallel()
	o := newOutage(t, qserver, postgresStore)
	o.postgres.Do("postgres", "CREATE USER revoked NOLOGIN")
	phpChangePassword(o)
	laravelRun(o.run, `$base = ['password' => 'new'] + config('database.connections.pgsql');
		$check = function (string $name, array $boot, array $later) use ($base) {
			config(['database.connections.pgsql' => array_replace($base, $boot)]);
			$stores = new Qserver\Laravel\ApplicationStores(app());

			config(['database.connections.pgsql' => array_replace($base, $boot, $later)]);
			$health = $stores->all['database pgsql']->ask();
			note("$name: " . (str_contains($health, 'SQLSTATE') ? 'down' : $health));
		};
		$url = fn (string $password) => ['url' => "pgsql://app:$password@localhost/app?host=$base[host]"];

		$check('old password', ['password' => 'old'], []);
		$check('renewed password', ['password' => 'old'], ['password' => 'new']);
		$check('renewed URL', $url('old'), $url('new'));
		$check('renewed user', ['username' => 'revoked'], ['username' => 'app']);
		$check('tenant elsewhere', [], ['port' => 1]);
		$check('SQLite', ['driver' => 'sqlite'], []);`)

	want := []string{"old password: down", "renewed password: writable", "renewed URL: writable",
		"renewed user: writable", "tenant elsewhere: writable", "SQLite: unknown"}
	if got := o.events(); !slices.Equal(got, want) {
		t.Errorf("got:\n%s\nwant:\n%s", strings.Join(got, "\n"), strings.Join(want, "\n"))
	}
}
