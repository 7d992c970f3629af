//go:build e2e

package workers

import (
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"qserver/e2e/support/harness"
)

func TestPHPJobStopsItsChild(t *testing.T) {
	t.Parallel()
	s := harness.StartProgram(t, harness.Binary(t))
	s.API(t, "PATCH queues/jobs/settings", map[string]int{"max_deliveries": 1})
	s.EnqueueJob(t, `$child = proc_open([PHP_BINARY, '-r', 'echo PHP_EOL; sleep(20);'], [1 => ['pipe', 'w']], $pipes);
		fgets($pipes[1]);
		proc_terminate($child);
		throw new Exception('status ' . proc_close($child));`)
	w := harness.Spawn(t, phpCommand(t, phpWorker, "--url", s.Addr, "--lease=600", "evaluate.php", "jobs"))
	s.WaitDead(t, "jobs", 1)
	w.Stop()
	if got := phpReasons(t, s, "jobs", "dead"); !strings.Contains(got, "status 15") {
		t.Errorf("SIGTERM did not end the child: %s", got)
	}
}

// worker.php calls Worker::runInProcess, whose jobs run in the process that receives SIGTERM.
func TestPHPInProcessJobDefersSignals(t *testing.T) {
	t.Parallel()
	script, err := filepath.Abs("../../scripts/clients/worker.php")
	if err != nil {
		t.Fatal(err)
	}
	s := harness.StartProgram(t, harness.Binary(t))
	// The first job opts out, so that it can stop its child. The child of the second signals the worker throughout a sleep.
	s.EnqueueJob(t, `Qserver\Signals::unblock();
		$child = proc_open([PHP_BINARY, '-r', 'echo PHP_EOL; sleep(20);'], [1 => ['pipe', 'w']], $pipes);
		fgets($pipes[1]);
		proc_terminate($child);
		echo 'status ', proc_close($child);`)
	s.EnqueueJob(t, `$signal = 'while (posix_kill((int) $argv[1], SIGTERM)) { echo PHP_EOL; usleep(20_000); }';
		$child = proc_open([PHP_BINARY, '-r', $signal, getmypid()], [1 => ['pipe', 'w']], $pipes);
		fgets($pipes[1]);
		echo time_nanosleep(0, 500_000_000) === true ? ', slept' : ', interrupted';
		proc_terminate($child, SIGKILL);
		proc_close($child);`)
	cmd := phpCommand(t, script, "jobs", "evaluate_work.php")
	cmd.Env = append(cmd.Env, "SERVER="+s.Addr, "LEASE=600")
	if got, want := phpRun(t, cmd, 0), "\nstatus 15, slept"; !strings.HasSuffix(got, want) {
		t.Errorf("got %q, want it to end in %q", got, want)
	}
	if got := s.State(t, "jobs").Items; got != 0 {
		t.Errorf("%d jobs were not acked", got)
	}
}

// The copy for a failure transport needs another connection. Without it, every last failure would become a dead letter.
func TestSymfonyExitsIfItCannotLogInForACopy(t *testing.T) {
	s := subjects[slices.IndexFunc(subjects, func(s subject) bool { return s.name == "symfony-stable" })]
	body := retriedJobBody(t, s)
	scenario{run: func(parent *trial) {
		c := &faultTrial{trial: parent}
		c.users = c.authFile()
		c.serve("-auth-file", c.users)
		w := c.work(workerOptions{url: patientURL(withLogin("bob", "s3cret", c.server.Addr)), queues: []string{"chained", "--queues=jobs"}})
		c.warmUp()
		c.changePassword()
		w.stopping = true
		c.putRaw("jobs", body)
		c.await("the worker's exit", func() bool { return !w.Running() })
		if dead := c.counts("jobs").Dead; w.Cmd.ProcessState.Success() || dead != 1 {
			c.Errorf("got %v and %d dead letters, want an error and the message", w.Cmd.ProcessState, dead)
		}
		if !strings.Contains(w.Output(), "authentication failed") {
			c.Error("the worker did not give the reason")
		}
	}}.test(t, s, newJobEncoder(t, s))
}

// The helper must not stay with a slave, because it may be unable to log in at the master later.
func TestPHPPingRejectsASlave(t *testing.T) {
	t.Parallel()
	master := harness.StartProgram(t, harness.Binary(t))
	slave := harness.StartProgram(t, harness.Binary(t), "-sid", "2", "-mhost", "127.0.0.1", "-mport", master.HTTPPort())
	cmd := phpCommand(t, "-r", `require 'vendor/autoload.php'; (new Qserver\Client($argv[1]))->ping('jobs');`, slave.Addr+"?retry=0&timeout=60")
	if out := phpRun(t, cmd, 255); !strings.Contains(out, "read-only") {
		t.Error(out)
	}
}

// The first host stands for a new slave, which has its own history until it has copied the master's.
func TestPHPHTTPPortMayBelongToAnyHost(t *testing.T) {
	t.Parallel()
	first, second := harness.StartProgram(t, harness.Binary(t)), harness.StartProgram(t, harness.Binary(t))
	code := `require 'vendor/autoload.php'; (new Qserver\Internal\Http((new Qserver\Client($argv[1]))->url, $argv[2]))->request('GET', 'queues');`
	phpRun(t, phpCommand(t, "-r", code, patientURL(first.Addr+","+second.Addr), second.HTTP), 0)
}

// Nothing listens on the name's second address, as on ::1 for localhost.
func TestPHPBadCertificateIsNotHiddenByAnotherAddress(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	other := harness.NewAuthority(t, dir, "other")
	cert, key := harness.NewAuthority(t, dir, "ca").Issue(t, dir, "server", 2)
	s := harness.StartProgram(t, harness.Binary(t), "-tls-cert", cert, "-tls-key", key)
	code := `namespace Qserver\Internal;
		function socket_addrinfo_lookup($name, ...$rest) {
			return [...\socket_addrinfo_lookup('127.0.0.1', ...$rest), ...\socket_addrinfo_lookup('127.0.0.2', ...$rest)];
		}
		require 'vendor/autoload.php';
		(new \Qserver\Consumer(new \Qserver\Client($argv[1])))->reserve('jobs');`
	out := phpRun(t, phpCommand(t, "-r", code, "qservers://localhost:"+harness.PortOf(s.Addr)+"?timeout=60&ca="+other.File), 255)
	if !strings.Contains(out, "AuthenticationException") || !strings.Contains(out, "certificate verify failed") {
		t.Error(out)
	}
}
