//go:build e2e

package workers

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"qserver/e2e/support/harness"
)

const phpWorker = "vendor/bin/qserver-worker"

func init() {
	register(subject{
		name: "php",
		kind: onPHP,
		worker: func(t *testing.T, o workerOptions) *exec.Cmd {
			return phpCommand(t, phpWorker, o.args("handler.php")...)
		},
		producer: func(t testing.TB, url string) *exec.Cmd { return phpCommand(t, "producer.php", url) },
	})
}

var phpApp = harness.PHPApp

func phpCopyPrograms(dir string) error { return os.CopyFS(dir, os.DirFS("testdata/php")) }

func phpCommand(t testing.TB, script string, args ...string) *exec.Cmd {
	cmd := exec.Command("php", append([]string{"-d", "error_reporting=-1", script}, args...)...)
	cmd.Dir, cmd.Env = phpApp(t, "php", phpCopyPrograms), harness.Environ()
	return cmd
}

// phpRun runs a command that must end with this exit status, and returns its output.
func phpRun(t *testing.T, cmd *exec.Cmd, status int) string {
	t.Helper()
	bounded := harness.BoundedCommand(t, cmd.Path, cmd.Args[1:]...)
	bounded.Dir, bounded.Env, bounded.Stdin = cmd.Dir, cmd.Env, cmd.Stdin
	out, err := bounded.CombinedOutput()
	if bounded.ProcessState.ExitCode() != status {
		t.Fatalf("%v: got %v, want exit status %d\n%s", cmd.Args, err, status, out)
	}
	return string(out)
}

// phpReasons returns the recorded errors of a queue's messages in one state.
func phpReasons(t *testing.T, s *harness.Process, queue, state string) (reasons string) {
	for _, m := range s.API(t, "GET queues/"+queue+"/messages?state="+state, nil)["messages"].([]any) {
		reasons += fmt.Sprintln(m.(map[string]any)["error"])
	}
	return reasons
}

// TestPHPScriptConformance covers worker.php's step from one job to the next. It has no supervisor to receive its signals.
func TestPHPScriptConformance(t *testing.T) {
	t.Parallel()
	script, err := filepath.Abs("../../scripts/clients/worker.php")
	if err != nil {
		t.Fatal(err)
	}

	s := subject{
		name: "worker.php",
		worker: func(t *testing.T, o workerOptions) *exec.Cmd {
			cmd := phpCommand(t, script, "jobs", "contract_work.php")
			cmd.Env = append(cmd.Env, "SERVER=", "QSERVER_URL="+o.url, fmt.Sprint("LEASE=", o.lease))
			return cmd
		},
	}
	testScenarios(t, s, "ack: one round trip per job", "ack: refused", "ack: SIGTERM before the next job", "ack: empty queue")
}

// TestPHPPackage runs the package's own tests.
func TestPHPPackage(t *testing.T) {
	t.Parallel()
	harness.Need(t, "PHP Memcached (php-memcached on Debian)", "-r", "new Memcached;", "php")
	phpUnit(t)
}

func phpUnit(t *testing.T, args ...string) {
	cmd := exec.Command(harness.Need(t, "PHPUnit", "--atleast-version", "9.6", "phpunit"), args...)
	cmd.Dir, cmd.Env = "../../clients/php", append(harness.Environ(), "QSERVER_BIN="+harness.Binary(t))
	if out := harness.RunSuite(t, cmd); !strings.Contains(out, "OK (") {
		t.Error(out)
	}
}

// TestPHPClient is the part of those tests that TestAcrossReleases repeats.
func TestPHPClient(t *testing.T) {
	t.Parallel()
	for _, name := range []string{"settling", "bulk"} {
		t.Run(name, func(t *testing.T) {
			phpUnit(t, "--filter", "ClientTest::test"+name)
		})
	}
}

func TestPHPWorkerSurvivesCrashes(t *testing.T) {
	t.Parallel()
	s := harness.StartProgram(t, harness.Binary(t))
	s.API(t, "PATCH queues/jobs/settings", map[string]int{"max_deliveries": 1})
	jobs := map[string]string{
		`ini_set('memory_limit', '8M'); for ($a = [];;) $a = [$a];`: "FatalError: Allowed memory size",
		`function strlen() {}`:                    "FatalError: Cannot redeclare",
		`posix_kill(getmypid(), SIGKILL);`:        "WorkerLost:",
		`throw new Error('outer', 0, new Error);`: "Error: outer",
	}
	for code := range jobs {
		s.EnqueueJob(t, code)
	}
	w := harness.Spawn(t, phpCommand(t, phpWorker, "--url", s.Addr, "--lease=600", "evaluate.php", "jobs"))
	s.WaitDead(t, "jobs", len(jobs))
	w.Stop()
	got := "\n" + phpReasons(t, s, "jobs", "dead")
	for _, want := range jobs {
		if !strings.Contains(got, "\n"+want) {
			t.Errorf("no reason starts with %q:%s", want, got)
		}
	}
}

func TestPHPWorkerRefusesBadArguments(t *testing.T) {
	t.Parallel()
	url := "--url=" + filepath.Join(t.TempDir(), "socket")
	for _, tt := range []struct {
		args, want string
		status     int
	}{
		{"handler.php", "at least one queue", 64},
		{"handler.php a/b", "invalid queue name", 64},
		{"missing.php jobs", "no such file", 64},
		{"--leese 5 handler.php jobs", "unknown option --leese", 64},
		{"--lease soon handler.php jobs", "--lease needs a whole number", 64},
		{"--concurrency 3 contract.php jobs", "must return a callable", 1},
	} {
		cmd := phpCommand(t, phpWorker, append(strings.Fields(tt.args), url)...)
		if got := phpRun(t, cmd, tt.status); !strings.Contains(got, tt.want) {
			t.Errorf("%s: got %q, want %q", tt.args, got, tt.want)
		}
	}
}
