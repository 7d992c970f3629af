//go:build e2e

package workers

import (
	"bufio"
	"fmt"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"qserver/e2e/support/harness"
)

// startCeleryWorker returns a worker that has run a task.
func startCeleryWorker(t *testing.T, url string) *harness.Process {
	t.Helper()
	cmd := pythonCommand(t, harness.Newest, url, "-m", "celery", "-A", "tasks", "worker", "-P", "solo", "-l", "info")
	cmd.Env = append(cmd.Env, "TEST_LOG="+filepath.Join(t.TempDir(), "log"))
	worker := harness.SpawnGroup(t, cmd)
	runCelery(t, url, "call", "tasks.perform", "--args", `["job"]`)
	harness.Eventually(t, "the task", func() bool { return strings.Contains(worker.Output(), "succeeded in") })
	return worker
}

func runCelery(t *testing.T, url string, args ...string) (output string) {
	t.Helper()
	out, err := pythonCommand(t, harness.Newest, url, append([]string{"-m", "celery", "-A", "tasks"}, args...)...).CombinedOutput()
	if err != nil {
		t.Fatalf("celery %v: %v\n%s", args, err, out)
	}
	return string(out)
}

// startRestricted returns the address and login of a server whose only user has these permissions.
func startRestricted(t *testing.T, rights string) string {
	t.Helper()
	users := filepath.Join(t.TempDir(), "users")
	harness.WriteAccounts(t, users, "ann", "s3cret")
	harness.MustRun(t, "passwd", "-rights", rights, users, "ann")
	return withLogin("ann", "s3cret", harness.StartProgram(t, harness.Binary(t), "-auth-file", users).Addr)
}

func TestCeleryControlQueuesAreListedOnRequest(t *testing.T) {
	t.Parallel()
	s := harness.StartProgram(t, harness.Binary(t))
	c := harness.MustDial(t, s.Addr)
	for _, queue := range []string{"celery", "celery.pidbox.revoked", "celery.pidbox.worker.0"} {
		c.Do("set "+queue+"/delay=3600 0 0 1\r\nx\r\n", "STORED")
	}
	harness.MustRun(t, "pause", "-admin", s.HTTP, "celery.pidbox.worker.0")
	for args, listed := range map[string]bool{"queues": false, "queues pidbox": true, "queues -json": true} {
		out := harness.MustRun(t, append(strings.Fields(args), "-admin", s.HTTP)...)
		if strings.Contains(out, "pidbox.revoked") != listed || strings.Contains(out, "2 of 3 queues") == listed || !strings.Contains(out, "worker.0") {
			t.Errorf("%s: want the paused control queue, and the healthy one only on request:\n%s", args, out)
		}
	}
}

// One get lists all of a worker's queues, so a forbidden one would cut it off from the others.
func TestCeleryControlRefusesAForbiddenQueue(t *testing.T) {
	t.Parallel()
	url := patientURL(startRestricted(t, "put,take=celery,celery.pidbox*"))
	startCeleryWorker(t, url)
	if out := runCelery(t, url, "control", "-t", "100", "add_consumer", "payments"); !strings.Contains(out, "permission denied") {
		t.Errorf("add_consumer printed %q, want a refusal", out)
	}
}

func TestCeleryControlSurvivesRestart(t *testing.T) {
	t.Parallel()
	s := harness.StartNode(t)
	url := patientURL(s.Addr)
	startCeleryWorker(t, url)
	s.Kill()
	s.Start()
	runCelery(t, url, "status", "-t", "50")
}

func TestCeleryControlSurvivesFailover(t *testing.T) {
	t.Parallel()
	prod := harness.StartProduction(t, "-cluster-timeout", "1s")
	url := clusterURL(t, prod)
	startCeleryWorker(t, url)

	prod.Leader().Kill()
	runCelery(t, url, "status", "-t", "50")
}

// Unlike the other commands, purge needs the permission maintain. It is never repeated, so it also needs a stable leader.
func TestCeleryPurgeInProduction(t *testing.T) {
	t.Parallel()
	prod := harness.StartProduction(t)
	url := clusterURL(t, prod)

	runCelery(t, url, "call", "tasks.perform", "--args", `["later"]`, "--countdown", "3600")
	out := runCelery(t, url, "purge", "--force")
	if left := prod.Follower().State(t, "celery").Items; left != 0 {
		t.Errorf("purge printed %q and left %d tasks, want none", out, left)
	}
}

// TestCeleryWithoutControl checks that tasks still run, with one warning, where the server refuses the control queues.
func TestCeleryWithoutControl(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		reason string
		serve  func(t *testing.T) (address string)
	}{
		"permissions": {"the user needs the permissions put,take=celery.pidbox", func(t *testing.T) string {
			return startRestricted(t, "put,take=celery")
		}},
		"queue limit": {"out of memory", func(t *testing.T) string {
			s := harness.StartProgram(t, harness.Binary(t), "-memory", "8MiB", "-sync", "never")
			exhaustQueues(t, s)
			return s.Addr
		}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			url := patientURL(tt.serve(t))
			worker := startCeleryWorker(t, url)
			runUnittest(t, pythonCommand(t, harness.Newest, url, "-m", "unittest", "without_control"), "TEST_REASON="+tt.reason)
			harness.Eventually(t, "the warning", func() bool { return strings.Contains(worker.Output(), tt.reason) })
			worker.Signal(syscall.SIGTERM)
			worker.WantExit(0)
			if n := strings.Count(worker.Output(), "remote control"); n != 1 {
				t.Errorf("got %d warnings, want 1:\n%s", n, worker.Output())
			}
		})
	}
}

// exhaustQueues creates the queue "celery", and then others until not even a short name fits.
func exhaustQueues(t *testing.T, s *harness.Process) {
	c := harness.MustDial(t, s.Addr)
	c.Do("set celery 0 0 1\r\nx\r\n", "STORED")
	c.WantTaken("celery", "x")
	c.Do("delete celery\r\n", "DELETED")
	const batch = 500
	for start, full := 0, false; !full; start += batch {
		w := bufio.NewWriter(c)
		for i := range batch {
			fmt.Fprintf(w, "set q%d 0 0 0\r\n\r\n", start+i)
		}
		w.Flush()
		for range batch {
			line, err := c.Line()
			if err != nil {
				t.Fatal(err)
			}
			full = line != "STORED"
		}
	}
}
