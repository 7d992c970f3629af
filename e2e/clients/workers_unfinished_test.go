//go:build e2e

package clients

import (
	"encoding/base64"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"qserver/e2e/support/harness"
)

// TestWorkersUnfinishedWork checks that a job is acked only when the work that its handler returned has succeeded.
func TestWorkersUnfinishedWork(t *testing.T) {
	t.Parallel()
	const acked, late, unfinished = "", "late failure", "unfinished work"
	for _, tt := range []struct {
		extension string
		command   func(*testing.T) []string
		jobs      map[string]string // what the handler returns, and the job's error
	}{
		{"py", func(t *testing.T) []string {
			python := harness.Need(t, "Python 3.11", "-c", "import sys; sys.exit(sys.version_info < (3, 11))", "python3", "/usr/bin/python3")
			return []string{python, "-B", "-c", "from qserver.cli import main; main()", "--lease=60", "testdata/unfinished.py", "jobs"}
		}, map[string]string{
			`__import__("signal").signal(14, print)`: acked, // only the main thread may
			`[1, None]`:                              acked,
			`asyncio.sleep(0)`:                       acked,
			`asyncio.run(asyncio.sleep(0))`:          acked,
			`coroutine(OSError("late failure"))`:     late,
			`[coroutine(OSError("late failure"))]`:   late,
			`coroutine(asyncio.CancelledError())`:    "CancelledError",
			`ThreadPoolExecutor().submit(late)`:      late,
			`(x for x in [1])`:                       unfinished,
			`map(print, [1])`:                        unfinished,
			`asyncio.sleep(0, stream())`:             unfinished,
		}},
		{"js", func(t *testing.T) []string {
			return []string{harness.Need(t, "node", "-e", "", "node"), "../../clients/node/bin/qserver-worker.js", "--lease=60", "testdata/unfinished.js", "jobs"}
		}, map[string]string{
			`[null, Promise.resolve()]`:                            acked,
			`[1].map(async () => { throw Error("late failure") })`: late,
			`(function* () {})()`:                                  unfinished,
			`(async function* () {})()`:                            unfinished,
		}},
		{"rb", func(t *testing.T) []string {
			ruby := harness.Need(t, "concurrent-ruby (ruby-concurrent on Debian)", "-e", `require "concurrent"`, "ruby")
			return []string{ruby, "../../scripts/clients/worker.rb", "jobs", "testdata/unfinished.rb"}
		}, map[string]string{
			`[nil, BasicObject.new, Thread.new {}]`:                                 acked,
			`Thread.new { raise "late failure" }`:                                   late,
			`require "concurrent"; Concurrent::Future.new { raise "late failure" }`: late,
			`raise NotImplementedError`:                                             "NotImplementedError",
			`raise "not the main thread" unless Thread.current == Thread.main`:      acked,
			`exit`:            "SystemExit",
			`Thread.exit`:     "SystemExit",
			`[1].lazy.map {}`: unfinished,
			`Fiber.new {}`:    unfinished,
		}},
		{"php", func(t *testing.T) []string {
			return []string{harness.NeedPHP(t), "../../scripts/clients/worker.php", "jobs", "testdata/unfinished.php"}
		}, map[string]string{
			`[1, new stdClass]`: acked,
			`new class { function then() {} function wait() {} }`:                     acked,
			`new class { function await() { throw new Exception("late failure"); } }`: late,
			`[new class { function then() {} }]`:                                      unfinished,
			`new class { function then($callback) {} }`:                               acked,
			`new class { function await($name) {} }`:                                  acked,
			`new class { function await() { return $this; } }`:                        acked,
			`(function () { yield; })()`:                                              unfinished,
			`new Fiber(fn () => 1)`:                                                   unfinished,
		}},
	} {
		t.Run(tt.extension, func(t *testing.T) {
			command := tt.command(t)
			s := harness.StartProgram(t, harness.Binary(t))
			change(t, s, "/api/v1/queues/jobs/settings", `{"max_deliveries": 1}`)
			for job := range tt.jobs {
				s.EnqueueJob(t, job)
			}
			startWorker(t, s, "", command, "LEASE=60", "QSERVER_URL="+s.Addr, "PYTHONPATH=../../clients/python")
			waitCounts(t, s, "jobs", counts{})
			failed := make(map[string]string)
			for _, row := range s.API(t, "GET queues/jobs/messages?state=dead", nil)["messages"].([]any) {
				m := row.(map[string]any)
				job, err := base64.StdEncoding.DecodeString(m["body_base64"].(string))
				if err != nil {
					t.Fatal(err)
				}
				failed[string(job)] = fmt.Sprint(m["error"])
			}
			for job, want := range tt.jobs {
				if got := failed[job]; (got == acked) != (want == acked) || !strings.Contains(got, want) {
					t.Errorf("%s: got the error %q, want %q", job, got, want)
				}
			}
		})
	}
}

// TestPHPWorkerForkFails runs with the real posix_kill disabled: with pid -1 it would signal every process of the user.
func TestPHPWorkerForkFails(t *testing.T) {
	t.Parallel()
	command := []string{harness.NeedPHP(t), "-d", "disable_functions=posix_kill,pcntl_fork", "../../scripts/clients/worker.php", "jobs", "testdata/nofork.php"}
	for name, ca := range map[string]string{"lease": "", "tunnel": "ca.pem"} {
		t.Run(name, func(t *testing.T) {
			s, sockets := harness.StartProgram(t, harness.Binary(t)), t.TempDir()
			s.EnqueueJob(t, "job")
			w := startWorker(t, s, filepath.Join(t.TempDir(), "log"), command, "LEASE=600", "SERVER_CA="+ca, "TMPDIR="+sockets)
			w.wantEnd(t)
			w.wantLines(t, "fork")
			wantCounts(t, s, "jobs", counts{ready: 1})
			if left, err := os.ReadDir(sockets); err != nil || len(left) > 0 {
				t.Errorf("files left behind: %v, %v", left, err)
			}
			if got := w.output.String(); !strings.Contains(got, "cannot fork") {
				t.Errorf("got %q, want the failed fork logged", got)
			}
		})
	}
}
