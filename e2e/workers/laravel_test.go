//go:build e2e

package workers

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"qserver/e2e/support/harness"
	"qserver/e2e/support/testmode"
)

var laravelEnvironments = []harness.Environment{harness.Stable, harness.Newest}

func init() {
	for _, env := range laravelEnvironments {
		register(laravelSubject(env))
	}
}

func laravelSubject(env harness.Environment) subject {
	return subject{
		name:      "laravel-" + string(env),
		kind:      onLaravel,
		framework: true,
		env:       env,
		worker: func(t *testing.T, o workerOptions) *exec.Cmd {
			cmd := artisan(t, env, "queue:work", "custom", "--sleep=0", "--queue="+strings.Join(o.queues, ","),
				fmt.Sprint("--timeout=", o.timeout), fmt.Sprint("--backoff=", o.backoff))
			if o.retry {
				cmd.Args = append(cmd.Args, "--tries=100")
			}
			if o.name != "" {
				cmd.Args = append(cmd.Args, "--name="+o.name)
			}
			cmd.Env = append(cmd.Env, "QSERVER_URL="+o.url, fmt.Sprint("LEASE=", o.lease), "DEFER_SIGNALS=true") // the handler needs an undisturbed sleep
			return cmd
		},
		producer: func(t testing.TB, url string) *exec.Cmd {
			cmd := artisan(t, env, "app:produce")
			cmd.Env = append(cmd.Env, "QSERVER_URL="+url)
			return cmd
		},
		lacks: map[feature]string{
			concurrency:  "queue:work runs one job at a time",
			oneRoundTrip: "queue:work decides only after the ack whether to take another job",
		},
	}
}

func artisan(t testing.TB, env harness.Environment, args ...string) *exec.Cmd {
	return laravelPHP(t, env, append([]string{"artisan"}, args...)...)
}

// laravelPHP returns a PHP command in the application of testdata/laravel, which finds the package by auto-discovery.
func laravelPHP(t testing.TB, env harness.Environment, args ...string) *exec.Cmd {
	argv := env.Argv(t, "php")
	command := func(dir string, args ...string) *exec.Cmd {
		cmd := exec.Command(argv[0], argv[1:]...)
		cmd.Args, cmd.Dir, cmd.Env = append(cmd.Args, args...), dir, append(harness.Environ(), "QUEUE_CONNECTION=qserver")
		return cmd
	}
	return command(phpApp(t, "laravel-"+string(env), func(dir string) error {
		err := errors.Join(phpCopyPrograms(dir), os.CopyFS(dir, os.DirFS("testdata/laravel")), os.Mkdir(filepath.Join(dir, "bootstrap", "cache"), 0o755))
		if err != nil {
			return err
		}
		if out, err := command(dir, "artisan", "package:discover").CombinedOutput(); err != nil {
			return fmt.Errorf("package:discover: %w\n%s", err, out)
		}
		return nil
	}), args...)
}

// laravelCases are the cases of TestLaravel.
var laravelCases = []string{
	"failed job store", "failure statistics", "dead letters", "crashes", "delays and backoff", "unsettled job", "idle worker",
	"pauses during a long poll", "failover", "signals", "commands", "group limits", "delete in a group", "totals", "horizon",
	"horizon balance", "horizon in an outage", "horizon records", "hash tags", "wrong port", "refused release after delete",
	"releases at max_deliveries", "moving over", "store outage", "give-backs", "passing over", "cancellation and timeouts",
	"cancellation in an outage", "middleware after an outage", "transaction left open",
	"transactions and batches", "after commit", "removed unique jobs", "unique jobs of a producer", "several queues", "groups",
	"listing", "unknown counts", "follow-ups", "interrupted steps", "cancellation",
	"errors around a commit", "large transaction", "notes of unique jobs", "lost reservations", "timeout without a kill",
}

// TestLaravel runs the driver's own tests. CI runs them on the newest Laravel.
func TestLaravel(t *testing.T) {
	t.Parallel()
	for _, env := range laravelEnvironments {
		for _, name := range laravelCases {
			t.Run(string(env)+"/"+name, func(t *testing.T) {
				if env.Repeats(harness.Newest) {
					testmode.NeedFull(t)
				}
				t.Parallel()
				cmd, dir := artisan(t, env, "app:test", name), t.TempDir()
				s, url := startLaravelServer(t, name)
				database := filepath.Join(dir, "database")
				if err := os.WriteFile(database, nil, 0o600); err != nil {
					t.Fatal(err)
				}
				cmd.Env = append(cmd.Env, "QSERVER_URL="+url, "QSERVER_HTTP="+s.HTTP, "QSERVER_ADMIN="+s.HTTP,
					"QUEUE_FAILED_DRIVER=database-uuids", "DB_DATABASE="+database, "TEST_LOG="+filepath.Join(dir, "log"),
					"CLOSED_ADDRESS="+harness.FreeAddress(t))
				if slices.Contains([]string{"moving over", "store outage", "give-backs", "follow-ups", "interrupted steps", "passing over",
					"cancellation in an outage", "middleware after an outage"}, name) {
					redis := harness.StartRedis(t, harness.FreeAddress(t), t.TempDir())
					cmd.Env = append(cmd.Env, "REDIS_URL=redis://"+redis.Addr, "RECIPES="+laravelRecipes(t))
				}
				if out := phpRun(t, cmd, 0); out != "passed\n" {
					t.Error(out)
				}
			})
		}
	}
}

// laravelInProduction lists the cases of TestLaravel that use the production set-up. They count, clear and retry jobs.
var laravelInProduction = []string{"commands", "failed job store", "totals"}

// laravelRights has the permissions of the cases of TestLaravel whose user has only some.
var laravelRights = map[string]string{"unknown counts": "put,take=* count=counted.*", "unique jobs of a producer": "put=default"}

// startLaravelServer starts the server for a case of TestLaravel.
func startLaravelServer(t *testing.T, name string) (s *harness.Process, url string) {
	t.Helper()
	if slices.Contains(laravelInProduction, name) {
		s = harness.StartProduction(t).Follower()
		return s, clientURL(t, s)
	}

	if rights := laravelRights[name]; rights != "" {
		users := filepath.Join(t.TempDir(), "users")
		harness.PipeTo(t, "s3cret\n", "passwd", "-rights", rights, users, "bob")
		harness.PipeTo(t, "s3cret\n", "passwd", users, "ann")
		s = harness.StartProgram(t, harness.Binary(t), "-auth-file", users)
		return s, "qserver://bob:s3cret@" + s.Addr + "?timeout=60"
	}
	s = harness.StartProgram(t, harness.Binary(t), "-allow-flush-all")
	return s, "qserver://" + s.Addr + "?timeout=60"
}

// laravelRecipes returns the code with which the manual moves jobs from other drivers.
func laravelRecipes(t *testing.T) (code string) {
	for _, block := range harness.CodeBlocks(t, "../../docs/framework-migration.md") {
		if strings.Contains(block.Text, "pushRaw") {
			code += block.Text
		}
	}
	return code
}

// The outage outlasts the timeout of a job that has finished.
func TestLaravelTimeoutSparesTheAck(t *testing.T) {
	s := laravelSubject(harness.Newest)
	scenario{run: func(c *trial) {
		c.serve()
		proxy := c.proxy(nil)
		w := c.work(workerOptions{url: patientURL(proxy.address), timeout: shortLimit})
		c.warmUp()
		w.stopping = true
		job, finish := c.startJob()
		proxy.redirect(harness.FreeAddress(c))
		finish()
		time.Sleep(pastShortLimit)
		if !w.Running() {
			c.Fatal("the worker timed out")
		}
		proxy.redirect(c.server.Addr)
		if c.drain("jobs").Dead > 0 {
			c.Fatal("the job timed out")
		}
		c.wantAcked("jobs", job)
	}}.test(t, s, newJobEncoder(t, s))
}

// A job deletes and then releases itself, and the reply to its ack is lost. The resent ack finds no reservation.
func TestLaravelReleaseAfterALostReply(t *testing.T) {
	t.Parallel()
	c := newTrial(t, subject{})
	c.serve()
	var acked, dropped atomic.Bool
	proxy := c.proxy(func(response bool, chunk []byte) bool {
		if !response && ackLine.Match(chunk) {
			acked.Store(true)
		}
		return !response || !acked.Load() || dropped.Swap(true)
	})

	cmd := laravelPHP(t, harness.Newest, "-r", `
		$kernel = (require 'bootstrap/app.php')->make(Illuminate\Contracts\Console\Kernel::class);
		$kernel->bootstrap();
		app('queue')->connection('custom')->push(new App\Script('$this->delete(); $this->release(600);'), '', 'jobs');
		exit($kernel->call('queue:work custom --queue=jobs --once'));`)
	cmd.Env = append(cmd.Env, "QSERVER_URL="+patientURL(proxy.address), "LEASE=600")
	worker := c.spawn(cmd)
	c.await("the worker's exit", func() bool { return !worker.Running() })
	if q := c.counts("jobs"); q.Items != 1 || !dropped.Load() {
		t.Errorf("got %d jobs, want 1; a reply was dropped: %t\n%s", q.Items, dropped.Load(), worker.Output())
	}
}

// The connection breaks at the ack of a short job, after which the worker reserves nothing. The lease outlasts the test.
func TestLaravelLostAck(t *testing.T) {
	t.Parallel()
	for name, afterJob := range map[string]string{
		"pause": `posix_kill(getmypid(), SIGUSR2);`,
		"exit":  `posix_kill(getmypid(), SIGTERM);`,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := newTrial(t, subject{})
			c.serve()
			var acks atomic.Int64
			proxy := c.proxy(func(response bool, chunk []byte) bool {
				return response || !ackLine.Match(chunk) || acks.Add(1) != 2
			})

			cmd := laravelPHP(t, harness.Newest, "lost_ack.php", afterJob)
			cmd.Env = append(cmd.Env, "QSERVER_URL="+patientURL(proxy.address), "LEASE=600")
			c.spawn(cmd)
			c.await("the repeated ack", func() bool { return acks.Load() > 2 })
			if q := c.drain("jobs"); q.AckedTotal != 2 {
				t.Errorf("got %d acked jobs, want 2", q.AckedTotal)
			}
		})
	}
}

// A slave that lacks a unique job must not make it look removed.
func TestLaravelAsksTheMasterForAJobKey(t *testing.T) {
	t.Parallel()
	master := harness.StartProgram(t, harness.Binary(t))
	empty := harness.StartProgram(t, harness.Binary(t))
	slave := harness.StartProgram(t, harness.Binary(t), "-sid", "2", "-mhost", "127.0.0.1", "-mport", empty.HTTPPort())
	cmd := phpCommand(t, "-r", `require "vendor/autoload.php";
		(new Qserver\Client($argv[1]))->enqueue("jobs", "body", key: "held");
		$client = new Qserver\Client($argv[2]);
		echo json_encode([$client->hasKey("jobs", "held"), $client->hasKey("jobs", "removed")]);`,
		patientURL(master.Addr), patientURL(slave.Addr+","+master.Addr))
	if got, want := phpRun(t, cmd, 0), "[true,false]"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}
