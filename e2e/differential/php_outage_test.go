//go:build e2e

package differential

import (
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"qserver/e2e/support/harness"
)

// phpOutageJob returns a PHP expression for the code of job number $i, which runs the statement write.
func phpOutageJob(write string) string {
	return `"\$i = $i;" . 'if ($i >= 10) { note("waiting"); gate("down"); } ` + write + ` note("ran $i");'`
}

// phpCount returns the number in a store's reply.
func phpCount(o *outage, reply string) int {
	o.Helper()
	n, err := strconv.Atoi(reply)
	if err != nil {
		o.Fatalf("the store replied %q, want a number", reply)
	}
	return n
}

func TestOutagesOfLaravel(t *testing.T) {
	worker := func(cache string) func(*outage) *exec.Cmd {
		return func(o *outage) *exec.Cmd {
			return phpWithEnv(laravelArtisan(o.run, "queue:work", "--sleep=0.05", "--timeout=0"), "CACHE_STORE="+cache)
		}
	}

	outageTable(t, outageApp{
		name: "database", store: postgresStore, queue: "default", threads: 1,
		produce: func(o *outage) {
			o.sql(`CREATE TABLE runs (job int);
				CREATE TABLE jobs (id serial, queue text, payload text, attempts int, reserved_at int, available_at int, created_at int);
				CREATE TABLE failed_jobs (id serial, uuid text, connection text, queue text, payload text, exception text, failed_at timestamp);`)
			laravelRun(o.run, `foreach (range(1, getenv('TEST_JOBS')) as $i) {
				dispatch(new Job('job', `+phpOutageJob(`DB::table("runs")->insert(["job" => $i]);`)+`, tries: 1));
			}`)
		},
		worker:  worker("file"),
		failed:  func(o *outage) int { return phpCount(o, o.sql("SELECT count(*) FROM failed_jobs")) },
		waiting: func(o *outage) int { return phpCount(o, o.sql("SELECT count(*) FROM jobs WHERE reserved_at IS NULL")) },
	}, outageApp{
		name: "WithoutOverlapping", store: redisStore, queue: "default", threads: 1,
		produce: func(o *outage) {
			laravelRun(o.run, `foreach (range(1, getenv('TEST_JOBS')) as $i) {
				dispatch(new Job('job', `+phpOutageJob("")+`, tries: 1))->through([new Middleware\WithoutOverlapping($i)]);
			}`)
		},
		worker:  worker("redis"),
		failed:  func(o *outage) int { return o.count("job failed") },
		waiting: func(o *outage) int { return phpCount(o, o.redisCLI("LLEN", "queues:default")) },
		ciFault: "read-only",

		controlLoses: []string{"out of memory"}, // Redis still delivers jobs, because that frees memory
	})
}

// symfonyOutageEnv gives a command of the application its lock store and, in the control, its Doctrine transport.
func symfonyOutageEnv(o *outage, cmd *exec.Cmd) *exec.Cmd {
	switch {
	case o.redis != nil:
		return phpWithEnv(cmd, "LOCK_DSN="+o.redis.url())
	case o.backend != qserver:
		return phpWithEnv(cmd, "DSN_plain=doctrine://default")
	}
	return cmd
}

func TestOutagesOfSymfony(t *testing.T) {
	produce := func(o *outage, write string) {
		o.finish(symfonyOutageEnv(o, symfonyConsole(o.run, "app:run", `foreach (range(1, getenv('TEST_JOBS')) as $i) {
			$this->send(new Task('job', `+phpOutageJob(write)+`), 'plain');
		}`)))
	}
	worker := func(o *outage) *exec.Cmd { return symfonyOutageEnv(o, symfonyWorker(o.run, "plain")) }

	outageTable(t, outageApp{
		name: "database", store: postgresStore, queue: "plain", threads: 1,
		produce: func(o *outage) {
			o.sql("CREATE TABLE runs (job int)")
			produce(o, `$this->database->insert("runs", ["job" => $i]);`)
		},
		worker: worker,
		waiting: func(o *outage) int {
			return phpCount(o, o.sql("SELECT count(*) FROM messenger_messages WHERE delivered_at IS NULL"))
		},
		ciFault: "stopped",
	}, outageApp{
		name: "lock", store: redisStore, queue: "plain", threads: 1,
		produce: func(o *outage) { produce(o, `$this->locks->createLock("job $i", autoRelease: false)->acquire();`) },
		worker:  worker,
		waiting: func(o *outage) int { return phpCount(o, o.redisCLI("XLEN", "plain")) },

		controlLoses: []string{"out of memory"}, // Redis still delivers messages
	})
}

// phpBreakRedis is PHP code that makes Redis refuse writes, on the first run of a job that has set $name.
const phpBreakRedis = `if ($first = !isOpen($name)) {
	open($name);
	$admin = new Redis();
	$admin->connect("127.0.0.1", parse_url(getenv("TEST_REDIS"), PHP_URL_PORT));
	$admin->config("SET", "min-replicas-to-write", "1");
}`

// phpAwaitWait waits until the worker has begun its nth wait for a store.
func phpAwaitWait(o *outage, worker *harness.Process, n int) {
	o.Helper()
	o.until("a wait for the store", func() bool { return strings.Count(worker.Output(), "does not accept writes") >= n })
}

func phpWantEvents(o *outage, want ...string) {
	o.Helper()
	if got := o.events(); !slices.Equal(got, want) {
		o.Errorf("got the events %q, want %q", got, want)
	}
	if keys := o.redisCLI("KEYS", "*qserver*"); keys != "" {
		o.Errorf("the checks have left %q in Redis", keys)
	}
}

// The table's jobs only throw. These fail in Laravel's other ways.
func TestLaravelWaitsForStores(t *testing.T) {
	t.Parallel()
	o := newOutage(t, qserver, redisStore)
	laravelRun(o.run, `$break = '$name = $this->name; `+phpBreakRedis+`';
		$write = 'app("redis")->set("key", 1);';
		dispatch(new Job('bug', $write . 'throw new LogicException;'));
		dispatch(new Job('fails', $break . 'try { ' . $write . ' } catch (Exception $error) { $this->fail($error); }'));
		dispatch(new Job('discarded', $break . $write))->through([new App\DiscardOnError]);
		dispatch(new Job('counted', $break . $write, tries: 5, maxExceptions: 1));
		dispatch(new App\JobWithModels('loading', $break . $write));
		dispatch(new Job('stopped', $break . $write));
		dispatch(new Job('next', $write));`)

	// The log's listener ends four outages, and stops the worker in the fifth.
	worker := laravelWork(o.run, "", `BOOT=Event::listen(function (Illuminate\Log\Events\MessageLogged $event) {
		if (str_contains($event->message, "does not accept writes")) {
			isOpen("stopped") ? posix_kill(getmypid(), SIGTERM) : app("redis")->config("SET", "min-replicas-to-write", "0");
		}
	});`)
	if status := o.awaitExit(worker); status != 0 {
		t.Errorf("the paused worker exited with %d, want 0", status)
	}

	o.awaitExit(laravelWork(o.run, "--once", "WAIT_FOR_STORES=0"))
	o.redisCLI("CONFIG", "SET", "min-replicas-to-write", "0")
	laravelDrain(o.run, "")
	phpWantEvents(o, "bug 1", "bug failed: LogicException", "fails 1", "discarded 1", "counted 1", "stopped 1",
		"next 1", "next failed: RedisException",
		"fails 1", "discarded 1", "counted 1", "loading 1", "stopped 1", "0 left, 2 in failed_jobs")
}

// Each of these settings works for the application, so the check must neither misread nor disturb it.
func TestLaravelStoreSettings(t *testing.T) {
	t.Parallel()
	o := newOutage(t, qserver, redisStore)
	o.env = append(o.env, "TEST_POSTGRES="+t.TempDir())
	laravelRun(o.run, `$use = function (string $client, array $settings) use (&$stores) {
			config(['database.redis' => ['client' => $client, 'default' => $settings]]);
			app()->forgetInstance('redis');
			$stores = new Qserver\Laravel\ApplicationStores(app());
			return app('redis');
		};
		$server = ['host' => '127.0.0.1', 'port' => parse_url(getenv('TEST_REDIS'), PHP_URL_PORT)];

		$use('phpredis', $server + ['database' => 99])->get('key');
		note('refused SELECT: ' . $stores->all['redis default']->ask());

		$use('list', [$server])->extend('list', fn () => new class extends Illuminate\Redis\Connectors\PhpRedisConnector {
			public function connect(array $config, array $options) { return parent::connect(array_pop($config), $options); }
		})->get('key');
		note('list of servers: ' . $stores->all['redis default']->ask());

		foreach (['plain' => false, 'persistent' => true] as $name => $persistent) {
			$held = $use('phpredis', $server + ['persistent' => $persistent])->connection();
			$id = $held->client()->rawCommand('client', 'id');
			$stores->disconnect('redis');
			note("$name: " . ($held->client()->rawCommand('client', 'id') === $id ? 'open' : 'closed'));
		}

		DB::connection()->setPdo(new PDO('sqlite::memory:'));
		Event::listen(Illuminate\Database\Events\ConnectionEstablished::class, fn () => throw new PDOException);
		$stores->disconnect('database');
		note('database: ' . get_debug_type(DB::getRawPdo()));`)

	phpWantEvents(o, "refused SELECT: writable", "list of servers: writable", "plain: open", "persistent: closed", "database: Closure")
}

// The application also has a database that it cannot reach.
func TestSymfonyWaitsForStores(t *testing.T) {
	t.Parallel()
	o := newOutage(t, qserver, redisStore)
	o.env = append(o.env, "LOCK_DSN="+o.redis.url(), "TEST_POSTGRES="+t.TempDir())
	symfonyRun(o.run, `$write = '$this->locks->createLock(uniqid(), autoRelease: false)->acquire();';
		$this->send(new Task('bug', $write . 'throw new LogicException;'), 'plain');
		$this->send(new BatchTask('batch', '$name = "batch"; `+phpBreakRedis+`' . $write), 'plain');
		$this->send(new BatchTask('batch', $write), 'plain');
		$this->send(new Task('impatient', $write), 'impatient');`)

	worker := o.start(symfonyWorker(o.run, "plain --limit=3")) // it flushes the batch as it stops
	o.awaitExit(worker)
	phpAwaitWait(o, worker, 1)
	if state := o.server.State(t, "plain"); state.Ready+state.Delayed != 2 || state.Dead != 1 {
		t.Errorf("got %+v, want the batch's 2 messages and 1 dead letter", state)
	}

	o.finish(symfonyWorker(o.run, "impatient --limit=1"))
	phpWantEvents(o, "bug", "bug given up after attempt 1", "batch", "batch", "batch retried after attempt 1", "batch retried after attempt 1",
		"impatient", "impatient given up after attempt 1")
}

// PostgreSQL holds the failure transport. The declined payments need no database, unlike the messages around them.
func TestSymfonyOwnFailureDuringAnOutage(t *testing.T) {
	t.Parallel()
	o := newOutage(t, qserver, postgresStore)
	o.env = append(o.env, "DSN_failed=doctrine://default")
	symfonyRun(o.run, `$query = '`+phpSymfony.query+` note("done");';
		$this->send(new Task('unrecoverable', 'throw new Errors\UnrecoverableMessageHandlingException;'));
		$this->send(new Task('query', $query));
		$this->send(new Task('unrecoverable', 'throw new Errors\UnrecoverableMessageHandlingException;'));
		$this->send(new Task('thrown', 'throw new RuntimeException("Connection refused");'), 'plain');
		$this->send(new Task('listener', 'throw new Errors\UnrecoverableMessageHandlingException;'), 'high');`)
	o.postgres.Stop(syscall.SIGINT)

	o.finish(symfonyWorker(o.run, "async plain --limit=4"))
	o.awaitExit(o.start(phpWithEnv(symfonyWorker(o.run, "high --limit=1"), "LISTENER_THROWS=1")))
	for queue, want := range map[string]int{"async": 2, "plain": 1, "high": 1} {
		if state := o.server.State(t, queue); state.Dead != want {
			t.Fatalf("%s: got %+v, want %d dead letters", queue, state, want)
		}
	}

	o.postgres.Start()
	o.skipDelays("async")
	o.finish(symfonyWorker(o.run, "async --limit=1"))
	laravelWantEvents(o, "after the outage", "done", "listener", "listener given up after attempt 1",
		"query x2", "query retried after attempt 1", "thrown", "thrown given up after attempt 1",
		"unrecoverable x2", "unrecoverable given up after attempt 1 x2")
}

// The database is up, but has closed the failure transport's connection, as after a restart.
func TestSymfonyFailureTransportWithABrokenConnection(t *testing.T) {
	t.Parallel()
	o := newOutage(t, qserver, postgresStore)
	for _, test := range []struct {
		connection          string
		stored, ready, dead int
	}{
		{"default", 3, 0, 0},
		{"other", 3 + 1, 1, 1}, // the worker cannot reset this one, so it exits
	} {
		symfonyRun(o.run, `$fail = 'throw new Errors\UnrecoverableMessageHandlingException;';
			$break = 'App\Connections::$last->getNativeConnection()->exec("SELECT pg_terminate_backend(pg_backend_pid())");';
			$this->send(new Task('first', $fail));
			$this->send(new Task('second', "try { $break } catch (PDOException) {} $fail"));
			$this->send(new Task('third', $fail));`)
		o.awaitExit(o.start(phpWithEnv(symfonyWorker(o.run, "async --limit=3"), "DSN_failed=doctrine://"+test.connection)))

		stored, state := phpCount(o, o.sql("SELECT count(*) FROM messenger_messages")), o.server.State(t, "async")
		if stored != test.stored || int(state.Ready) != test.ready || int(state.Dead) != test.dead {
			t.Errorf("got %d failed messages and %+v, want %+v", stored, state, test)
		}
	}
}

// Listeners that act on a final failure must not see one if the message returns, and must see one if it was canceled.
func TestSymfonyReportsWhetherAMessageReturns(t *testing.T) {
	t.Parallel()
	o := newOutage(t, qserver, redisStore)
	o.env = append(o.env, "LOCK_DSN="+o.redis.url())
	o.redisCLI("CONFIG", "SET", "min-replicas-to-write", "1")
	symfonyRun(o.run, `$this->send(new Task('lost', 'gate("released"); throw new LogicException;'), 'plain');
		$cancel = '(new Qserver\Client(getenv("TEST_URL")))->cancel("async", "k", running: true);';
		$this->send(new Task('canceled', $cancel . '`+symfonyLock+`'), 'async', new Qserver\Symfony\QserverStamp(key: 'k'));`)

	worker := o.start(symfonyWorker(o.run, "plain --limit=1"))
	o.until("the message's start", func() bool { return o.count("lost") == 1 })
	o.server.API(t, "POST queues/plain/actions", map[string]string{"do": "release"})
	o.until("the release", func() bool { return o.server.State(t, "plain").Reserved == 0 })
	o.open("released")
	o.awaitExit(worker)

	o.finish(symfonyWorker(o.run, "async --limit=1"))
	phpWantEvents(o, "lost", "lost retried after attempt 1", "canceled", "canceled given up after attempt 1")
}

// symfonyLock is PHP code that writes to the lock store.
const symfonyLock = `$this->locks->createLock(uniqid(), autoRelease: false)->acquire();`

// Each worker handles one message. The application cannot reach its database, and at first cannot write to Redis.
func TestSymfonyMessageRemembersItsStore(t *testing.T) {
	t.Parallel()
	o := newOutage(t, qserver, redisStore)
	o.env = append(o.env, "LOCK_DSN="+o.redis.url(), "TEST_POSTGRES="+t.TempDir())
	o.redisCLI("CONFIG", "SET", "min-replicas-to-write", "1")
	symfonyRun(o.run, `$this->send(new Task('query', '`+phpSymfony.query+`'), 'plain');
		$this->send(new Task('lock', '`+symfonyLock+`'), 'plain');
		$this->send(new Task('other'), 'plain', new Qserver\Symfony\QserverStamp(priority: 100_000));`)

	work := func() {
		o.finish(symfonyWorker(o.run, "plain --limit=1"))
		o.skipDelays("plain")
	}
	for range 3 {
		work()
	}
	o.redisCLI("CONFIG", "SET", "min-replicas-to-write", "0")
	work()

	phpWantEvents(o, "query", "query retried after attempt 1", "lock", "lock retried after attempt 1", "other", "lock")
}

// The transport allows no retry, and only the event's second handler needs the store.
func TestSymfonyEventWithTwoHandlers(t *testing.T) {
	t.Parallel()
	o := newOutage(t, qserver, redisStore)
	o.env = append(o.env, "LOCK_DSN="+o.redis.url())
	o.redisCLI("CONFIG", "SET", "min-replicas-to-write", "1")
	symfonyRun(o.run, `$this->send(new Event('event', '`+symfonyLock+`'), 'plain');`)

	o.finish(symfonyWorker(o.run, "plain --limit=1"))
	if state := o.server.State(t, "plain"); state.Ready+state.Delayed != 1 {
		t.Fatalf("got %+v after the first run, want 1 waiting message", state)
	}
	o.server.API(t, "POST queues/plain/actions", map[string]string{"do": "redrive", "state": "delayed"})
	o.finish(symfonyWorker(o.run, "plain --limit=1"))

	// The changed message continues the count, or each handler could add runs.
	waiting := o.server.MustRun(t, "peek", "plain", "-state", "all", "-json")
	if !strings.Contains(waiting, "give-back 2 at") || !strings.HasPrefix(waiting, `{"id":1,`) {
		t.Errorf("got the waiting message %s, want the second give-back of message 1", waiting)
	}

	o.redisCLI("CONFIG", "SET", "min-replicas-to-write", "0")
	o.server.MustRun(t, "retries", "plain", "-now")
	o.finish(symfonyWorker(o.run, "plain --limit=1"))
	phpWantEvents(o, "event mailed", "event", "event retried after attempt 1", "event", "event retried after attempt 1", "event")
}

// In each case a copy is impossible, or would add a run. The event itself must then be given back.
func TestSymfonyEventWithoutACopy(t *testing.T) {
	t.Parallel()
	o := newOutage(t, qserver, redisStore)
	o.env = append(o.env, "LOCK_DSN="+o.redis.url())
	o.redisCLI("CONFIG", "SET", "min-replicas-to-write", "1")
	symfonyRun(o.run, `$client = new Qserver\Client(getenv('TEST_URL'));
		$this->send(new Event('last', '`+symfonyLock+`'), 'plain');
		$client->requeueWithError($client->reserve('plain'), 0.01, "waiting for redis: refused\ngive-back 4 at 1");
		$this->send(new Event('refused', '`+symfonyLock+`'), 'high');
		$this->send(new Event('unencodable', 'Event::$isEncodable = false;`+symfonyLock+`'), 'async');`)
	o.server.MustRun(t, "set", "high", "ttl=5s") // a changed message would expire before it is due

	for queue, want := range map[string]string{"plain": "give-back 5 at", "high": "give-back 1 at", "async": "give-back 1 at"} {
		o.finish(symfonyWorker(o.run, queue+" --limit=1"))
		if waiting := o.server.MustRun(t, "peek", queue, "-state", "all", "-json"); !strings.Contains(waiting, want) {
			t.Errorf("%s: got the waiting message %s, want the note %q", queue, waiting, want)
		}
	}
}

// Each job has a queue of its own. All but the last are given back, and their workers then exit.
func TestLaravelLimitsDuringAnOutage(t *testing.T) {
	t.Parallel()
	o := newOutage(t, qserver, redisStore)
	o.redisCLI("CONFIG", "SET", "min-replicas-to-write", "1")
	laravelRun(o.run, `$write = 'app("redis")->set("key", 1);';
		dispatch(new Job('once', $write, retryUntil: time() + 3600))->onQueue('once');
		dispatch(new Job('last', $write))->onQueue('last');
		dispatch(new Job('empty', $write))->onQueue('empty');
		$hang = 'posix_kill(getmypid(), SIGALRM); sleep(60);';
		dispatch(new Job('slow', 'app("redis")->get(new class { function __toString() { ' . $hang . ' } });', timeout: 60))->onQueue('slow');
		dispatch(new Job('api', 'app("redis")->get("key"); DB::transaction(function () { ' . $hang . ' });', timeout: 60))->onQueue('api');`)

	workers := map[string]*harness.Process{}
	for queue, option := range map[string]string{"once": "--once", "last": "--max-jobs=1", "empty": "--stop-when-empty", "slow": ""} {
		workers[queue] = laravelWork(o.run, "--queue="+queue+" "+option, "BLOCK_FOR=0")
	}
	for queue, worker := range workers {
		status := o.awaitExit(worker)
		if state := o.server.State(t, queue); state.Ready+state.Delayed != 1 || (status == 0) == (queue == "slow") {
			t.Errorf("%s: the worker exited with %d and left %+v, want 1 waiting job", queue, status, state)
		}
	}

	o.awaitExit(laravelWork(o.run, "--queue=api")) // its timeout interrupts no store's client

	// A give-back does not move retryUntil().
	o.redisCLI("CONFIG", "SET", "min-replicas-to-write", "0")
	o.awaitExit(laravelWork(o.run, "--queue=once --max-jobs=1", `BOOT=Illuminate\Support\Carbon::setTestNow("+2 hours");`))
	want := []string{"api 1", "api failed: TimeoutExceededException", "empty 1", "last 1", "once 1", "once failed: MaxAttemptsExceededException", "slow 1"}
	if got := slices.Sorted(slices.Values(o.events())); !slices.Equal(got, want) {
		t.Errorf("got the events %q, want %q", got, want)
	}
}

// The worker reads a later transport during the pause, and counts both give-backs as failures.
func TestSymfonyLimitsDuringAnOutage(t *testing.T) {
	t.Parallel()
	o := newOutage(t, qserver, redisStore)
	o.env = append(o.env, "LOCK_DSN="+o.redis.url())
	phpDemoteRedis(o)
	symfonyRun(o.run, `foreach (range(1, 3) as $i) {
			$this->send(new Task('write', '$this->locks->createLock("key", autoRelease: false)->acquire();'), 'plain');
		}
		$this->send(new Task('other'), 'impatient');`)

	o.finish(symfonyWorker(o.run, "plain impatient --failure-limit=2"))
	if state := o.server.State(t, "plain"); state.Ready+state.Delayed != 3 || o.count("other") != 1 {
		t.Errorf("got %+v and the events %q, want 3 waiting messages and the other transport's", state, o.events())
	}
}

// The messages come due so often that the worker always has one to pass over.
func TestSymfonyTimeLimitAmongGivenBackMessages(t *testing.T) {
	t.Parallel()
	r := newRun(t, qserver)
	r.env = append(r.env, "TEST_POSTGRES="+t.TempDir())
	symfonyRun(r, `$client = new Qserver\Client(getenv('TEST_URL'));
		array_map(fn () => $this->send(new Task('early'), 'plain'), range(1, 60));
		foreach (array_map(fn () => $client->reserve('plain'), range(1, 60)) as $i => $job) {
			$client->requeueWithError($job, 0.01 + $i / 2, "waiting for database: refused\ngive-back 2 at " . (time() - 180));
		}`)

	// A message returns only after 10 seconds, so a worker that obeys its limit takes none twice.
	worker := r.start(symfonyWorker(r, "plain --time-limit=1"))
	r.until("the worker's exit", func() bool {
		_, rest, _ := strings.Cut(r.server.Talk(t, "stats\r\nquit\r\n"), "STAT delete_hits ")
		if n, _ := strconv.Atoi(strings.Fields(rest)[0]); n > 60 {
			t.Fatalf("the worker has passed over %d messages, want at most 60", n)
		}
		return !worker.Running()
	})

	if status := r.awaitExit(worker); status != 0 {
		t.Errorf("the worker exited with %d, want 0", status)
	}
	if events := r.events(); len(events) > 0 {
		t.Errorf("got the events %q, want none", events)
	}
}
