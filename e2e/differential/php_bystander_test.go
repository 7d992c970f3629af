//go:build e2e

package differential

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"qserver/e2e/support/harness"
	"qserver/e2e/support/testmode"
)

// phpFramework lets Laravel and Symfony share their false alarms.
type phpFramework struct {
	queue      string
	query      string // PHP code that uses the default database
	disconnect string // PHP code that closes its connection
	tenant     string // PHP code that points that connection at the database $tenant

	// enqueue enqueues a job that runs the code bad, and the healthy jobs behind it.
	enqueue func(o *outage, bad, healthy string)
	worker  func(*outage) *exec.Cmd
}

var phpLaravel = phpFramework{
	queue:      "default",
	query:      `DB::select("SELECT 1");`,
	disconnect: `DB::reconnect();`,
	tenant:     `config(["database.connections.pgsql.database" => $tenant]); DB::purge();`,
	enqueue: func(o *outage, bad, healthy string) {
		laravelRun(o.run, `dispatch(new Job('job', 'note("bad"); `+bad+`', tries: 1));
			foreach (range(1, getenv('TEST_JOBS')) as $i) {
				dispatch(new Job('job', '`+healthy+` note("ran ' . $i . '");', tries: 1));
			}`)
	},
	worker: func(o *outage) *exec.Cmd { return laravelArtisan(o.run, "queue:work", "--sleep=0.05", "--timeout=0") },
}

var phpSymfony = phpFramework{
	queue:      "plain",
	query:      `$this->database->fetchOne("SELECT 1");`,
	disconnect: `$this->database->close();`,
	tenant:     `$this->database->switchTo(["dbname" => $tenant]);`,
	enqueue: func(o *outage, bad, healthy string) {
		symfonyRun(o.run, `$this->send(new Task('job', 'note("bad"); `+bad+`'), 'plain');
			foreach (range(1, getenv('TEST_JOBS')) as $i) {
				$this->send(new Task('job', '`+healthy+` note("ran ' . $i . '");'), 'plain');
			}`)
	},
	worker: func(o *outage) *exec.Cmd { return symfonyWorker(o.run, "plain") },
}

const phpBug = `throw new LogicException;`

// alarm returns a false alarm on PostgreSQL, whose administrator first runs the statements setUp.
func (f phpFramework) alarm(name, setUp, bad, healthy string) falseAlarm {
	return falseAlarm{name: name, store: postgresStore, queue: f.queue, worker: f.worker, produce: func(o *outage) {
		if setUp != "" {
			o.postgres.Do("postgres", setUp)
		}
		f.enqueue(o, bad, healthy)
	}}
}

func (f phpFramework) sharedAlarms() []falseAlarm {
	dropped := f.alarm("dropped tenant", "CREATE DATABASE other OWNER app",
		`$tenant = "dropped"; `+f.tenant+f.query, `$tenant = "other"; `+f.tenant+f.query)

	// Doctrine and Laravel keep a connection open between jobs, so it outlasts the password.
	password := f.alarm("new password", "", f.query+`note("connected"); gate("changed"); `+phpBug, f.query)
	enqueue := password.produce
	password.produce = func(o *outage) {
		enqueue(o)
		o.supervise(f.worker)
		o.await("connected", 1)
		phpChangePassword(o)
		o.open("changed")
	}

	// MySQL blocks a host after too many such sessions.
	closed := f.alarm("checks close their connections", "",
		strings.Replace(f.query, "1", "pg_cancel_backend(pg_backend_pid()), pg_sleep(60)", 1), f.query)
	closed.verify = func(o *outage) {
		o.until("the end of the checks' sessions", func() bool {
			return o.sql("SELECT count(*) FROM pg_stat_activity WHERE usename = 'app'") == "1"
		})
		if n := o.sql("SELECT sessions_abandoned FROM pg_stat_database WHERE datname = 'app'"); n != "0" {
			o.Errorf("PostgreSQL has counted %s abandoned sessions, want 0", n)
		}
	}
	return []falseAlarm{dropped, password, closed}
}

// phpChangePassword makes PostgreSQL demand a password that the application does not have.
func phpChangePassword(o *outage) {
	o.Helper()
	rules := "local all app scram-sha-256\nlocal all all trust\n"
	if err := os.WriteFile(filepath.Join(o.postgres.Dir, "data", "pg_hba.conf"), []byte(rules), 0o600); err != nil {
		o.Fatal(err)
	}

	const loaded = "SELECT pg_conf_load_time()"
	before := o.sql(loaded)
	o.postgres.Do("postgres", "ALTER ROLE app PASSWORD 'new'; SELECT pg_reload_conf()")
	o.until("the new rules", func() bool { return o.sql(loaded) != before })
}

func phpDemoteRedis(o *outage) {
	o.redisCLI("REPLICAOF", "127.0.0.1", harness.PortOf(harness.FreeAddress(o.T)))
}

func TestBystandersOfLaravel(t *testing.T) {
	f := phpLaravel
	login := func(user string) string {
		return `config(["database.connections.pgsql.username" => "` + user + `"]); DB::purge(); ` + f.query
	}
	disabled := f.alarm("disabled tenant", "CREATE USER gone NOLOGIN; CREATE USER other", login("gone"), login("other"))

	// As in spatie/laravel-multitenancy, a second connection becomes the default.
	switchTo := func(tenant string) string {
		return `config(["database.connections.tenant" => ["database" => "` + tenant + `"] + config("database.connections.pgsql")]);
			DB::purge("tenant"); DB::setDefaultConnection("tenant"); ` + f.query
	}
	second := f.alarm("tenant connection", "", f.query+switchTo("dropped"), switchTo("app"))

	const read = `app("redis")->get("key");`
	replica := func(name, bad string, foolsCheck bool) falseAlarm {
		return falseAlarm{
			name: name, store: redisStore, queue: f.queue, worker: f.worker, foolsCheck: foolsCheck, inCI: foolsCheck,
			produce: func(o *outage) {
				phpDemoteRedis(o)
				f.enqueue(o, bad, read)
			},
		}
	}

	bystanderTable(t, append(f.sharedAlarms(), disabled, second,
		replica("replica by design", read+phpBug, false /* foolsCheck */),
		replica("write to a replica", `app("redis")->set("key", 1);`, true /* foolsCheck */))...)
}

func TestBystandersOfSymfony(t *testing.T) {
	f := phpSymfony
	alarms := f.sharedAlarms()
	alarms[0].inCI = true

	// A proxy closes a connection that is idle while its handler does other work.
	reaped := f.alarm("reaped connection", "",
		`$this->database->executeStatement("SET idle_session_timeout = 1"); while (true) { usleep(50_000); `+f.query+` }`, f.query)

	// A handler writes on the reading side of a split connection.
	reader := f.alarm("write on a read-only session", "",
		`$this->database->executeStatement("SET default_transaction_read_only = on");
		try { $this->database->executeStatement("CREATE TABLE t (n int)"); } finally { $this->database->close(); }`, f.query)

	login := func(user string) string { return `$this->database->switchTo(["user" => "` + user + `"]); ` + f.query }
	disabled := f.alarm("disabled tenant", "CREATE USER gone NOLOGIN; CREATE USER other", login("gone"), login("other"))

	bystanderTable(t, append(alarms, reaped, reader, disabled)...)
}

// Three jobs in an earlier queue write to a replica. From the third pause on, one of them is always ready. A single process
// must get past them, because a service manager gives up on a worker that keeps exiting.
func TestPHPBadJobsInAnEarlierQueue(t *testing.T) {
	t.Parallel()
	for name, start := range map[string]func(*outage) *harness.Process{
		"Laravel": func(o *outage) *harness.Process {
			laravelRun(o.run, `foreach (range(1, 3) as $i) {
					dispatch(new Job('bad', 'app("redis")->set("key", 1);', tries: 1))->onQueue('high');
				}
				backlog();`)
			return laravelWork(o.run, "--queue=high,default")
		},
		"Symfony": func(o *outage) *harness.Process {
			symfonyRun(o.run, `foreach (range(1, 3) as $i) {
					$this->send(new Task('bad', '$this->locks->createLock("key", autoRelease: false)->acquire();'), 'high');
				}
				$this->backlog();`)
			return o.start(symfonyWorker(o.run, "high async"))
		},
	} {
		t.Run(name, func(t *testing.T) {
			testmode.NeedFull(t) // of the package's own tests
			t.Parallel()
			o := newOutage(t, qserver, redisStore)
			o.env = append(o.env, "LOCK_DSN="+o.redis.url())
			phpDemoteRedis(o)

			worker := start(o)
			o.until("the healthy jobs", func() bool { return o.count("backlog") == 20 || !worker.Running() })
			if !worker.Running() {
				t.Errorf("the worker has exited during the outage, after the events %q", o.events())
			}
		})
	}
}

// A deploy must be able to replace a worker that waits with an old password.
func TestPHPPausedWorkerExits(t *testing.T) {
	t.Parallel()
	laravel := func(cache string, options ...string) func(*outage) *exec.Cmd {
		return func(o *outage) *exec.Cmd {
			return phpWithEnv(laravelArtisan(o.run, append([]string{"queue:work"}, options...)...), "CACHE_STORE="+cache)
		}
	}
	symfony := func(options string) func(*outage) *exec.Cmd {
		return func(o *outage) *exec.Cmd { return symfonyWorker(o.run, "plain "+options) }
	}
	stop := func(o *outage) { o.postgres.Stop(syscall.SIGINT) }

	for _, test := range []struct {
		name      string
		framework phpFramework
		worker    func(*outage) *exec.Cmd
		fault     func(*outage)
		then      func(*outage) // if set, runs during the pause
	}{
		{"queue:restart", phpLaravel, laravel("file"), phpChangePassword, func(o *outage) {
			phpAwaitHint(o, "default")
			o.finish(laravelArtisan(o.run, "queue:restart"))
		}},
		{"--max-time", phpLaravel, laravel("file", "--max-time=6"), phpChangePassword, nil},
		{"old password for the cache", phpLaravel, laravel("database"), phpChangePassword, nil},
		{"--max-time without the cache", phpLaravel, laravel("database", "--max-time=6"), stop, nil},
		{"--max-time with a frozen cache", phpLaravel, laravel("database", "--max-time=6"), func(o *outage) {
			o.open("frozen") // the job must not hang
			o.Cleanup(func() { o.postgres.SignalAll(syscall.SIGCONT) })
			o.postgres.SignalAll(syscall.SIGSTOP)
		}, nil},
		{"messenger:stop-workers", phpSymfony, symfony(""), phpChangePassword, func(o *outage) {
			phpAwaitHint(o, "plain")
			o.finish(symfonyConsole(o.run, "messenger:stop-workers"))
		}},
		{"--time-limit", phpSymfony, symfony("--time-limit=6"), phpChangePassword, nil},
	} {
		t.Run(test.name, func(t *testing.T) {
			if test.then == nil {
				testmode.NeedFull(t)
			}
			t.Parallel()
			o := newOutage(t, qserver, postgresStore)
			o.sql("CREATE TABLE cache (key text PRIMARY KEY, value text, expiration int)")

			f := test.framework
			f.enqueue(o, f.query+`note("connected"); gate("down");
				isOpen("frozen") and throw new PDOException("no connection to the server");`+f.disconnect+f.query, f.query)

			worker := o.start(test.worker(o))
			o.await("connected", 1)
			test.fault(o)
			o.open("down")
			phpAwaitWait(o, worker, 1)
			if test.then != nil {
				test.then(o)
			}

			if status := o.awaitExit(worker); status != 0 {
				t.Errorf("the paused worker exited with %d, want 0", status)
			}
			if state := o.server.State(t, f.queue); state.Ready+state.Delayed != outageJobs+1 {
				t.Errorf("got %+v, want all %d jobs in the queue", state, outageJobs+1)
			}
		})
	}
}

// phpAwaitHint waits until the server reports that the queue's worker is waiting for the database.
func phpAwaitHint(o *outage, queue string) {
	o.Helper()
	o.until("the worker's hint", func() bool {
		return strings.Contains(o.server.MustRun(o.T, "queue", queue), "waiting for the database")
	})
}
