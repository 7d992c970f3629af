package main

import (
	"fmt"
	"io"
	"math"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/bradfitz/gomemcache/memcache"

	"qserver/cmd/qserver/cli"
	"qserver/e2e/support/harness"
)

// workTrial is a worker whose command is sh, so that each job's body is a script. The conformance tests in e2e/workers cover what
// qserver work has in common with the other workers.
type workTrial struct {
	*testing.T
	server *harness.Process
	worker *harness.Process
	queue  string
	dir    string // the worker's working directory
}

func TestWork(t *testing.T) {
	t.Parallel()
	server := harness.StartProgram(t, harness.Binary(t), "-sync", "never")
	for name, test := range map[string]func(*workTrial){
		"results":            (*workTrial).results,
		"input_and_output":   (*workTrial).inputAndOutput,
		"background":         (*workTrial).background,
		"timeout":            (*workTrial).timeout,
		"repeated_SIGTERM":   (*workTrial).repeatedSIGTERM,
		"killed_worker":      (*workTrial).killedWorker,
		"closed_output":      (*workTrial).closedOutput,
		"lost_lease":         (*workTrial).lostLease,
		"command_disappears": (*workTrial).commandDisappears,
		"newline":            (*workTrial).newline,
		"no_newline":         (*workTrial).noNewline,
		"variables":          (*workTrial).variables,
		"process_list":       (*workTrial).processList,
		"empty_script":       (*workTrial).emptyScript,
		"changed_script":     (*workTrial).changedScript,
		"whole_body":         (*workTrial).wholeBody,
		"blocked_timeout":    (*workTrial).blockedTimeout,
		"blocked_SIGTERM":    (*workTrial).blockedSIGTERM,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := &workTrial{T: t, server: server, queue: name, dir: t.TempDir()}
			server.API(t, "PATCH queues/"+name+"/settings", map[string]any{"backoff": "fixed:1h"})
			test(w)
		})
	}
}

func (w *workTrial) start(flags ...string) {
	if err := os.Symlink("/bin/sh", filepath.Join(w.dir, "sh")); err != nil {
		w.Fatal(err)
	}
	w.startWith(append(flags, "--", "./sh", "-s", "$HOME *")...)
}

// startWith starts a worker with these flags and this command.
func (w *workTrial) startWith(args ...string) {
	args = append([]string{"work", "idle, " + w.queue, "-url", w.server.Addr}, args...)
	cmd := exec.Command(harness.Binary(w), args...)
	cmd.Dir = w.dir
	w.worker = harness.SpawnGroup(w.T, cmd)
	w.awaitOutput("worker starting")
}

func (w *workTrial) put(script string) (id any) {
	return w.server.API(w, "POST queues/"+w.queue+"/messages", map[string]any{"body": script})["ids"].([]any)[0]
}

func (w *workTrial) awaitOutput(text string) {
	w.Helper()
	if _, ok := w.worker.Line(text); !ok {
		w.Fatalf("the worker did not print %q", text)
	}
}

func (w *workTrial) awaitAcks() {
	w.Helper()
	harness.Eventually(w, "an empty queue", func() bool { return w.server.State(w, w.queue).Items == 0 })
}

// awaitMessage returns a message once it is in this state.
func (w *workTrial) awaitMessage(id any, state string) (message map[string]any) {
	w.Helper()
	harness.Eventually(w, fmt.Sprint("message ", id, " is ", state), func() bool {
		for _, m := range w.server.API(w, "GET queues/"+w.queue+"/messages?state="+state, nil)["messages"].([]any) {
			message = m.(map[string]any)
			if message["id"] == id {
				return true
			}
		}
		return false
	})
	return message
}

func (w *workTrial) wantError(id any, state, prefix string) {
	w.Helper()
	if got := fmt.Sprint(w.awaitMessage(id, state)["error"]); !strings.HasPrefix(got, prefix) {
		w.Errorf("the job's error is %.200q, want %q", got, prefix)
	}
}

// putWatched enqueues a script, and returns a function that waits until it and all its children have exited. They inherit the write end
// of a FIFO, whose reader sees its end only then.
func (w *workTrial) putWatched(script string) (id any, awaitExit func()) {
	path := filepath.Join(w.dir, "alive")
	if err := syscall.Mkfifo(path, 0o600); err != nil {
		w.Fatal(err)
	}
	fifo, err := syscall.Open(path, syscall.O_RDONLY|syscall.O_NONBLOCK|syscall.O_CLOEXEC, 0)
	if err != nil {
		w.Fatal(err)
	}
	w.Cleanup(func() { syscall.Close(fifo) })
	return w.put("exec 3>alive; " + script), func() {
		w.Helper()
		harness.Eventually(w, "the exit of the command and its children", func() bool {
			_, err := syscall.Read(fifo, make([]byte, 1))
			return err == nil
		})
	}
}

// A job that runs untilReleased waits until the test calls release.
const untilReleased = "until [ -e released ] || [ ! -e sh ]; do sleep 0.05; done"

func (w *workTrial) release() { w.writeFile("released", "") }

func (w *workTrial) writeFile(name, content string) {
	if err := os.WriteFile(filepath.Join(w.dir, name), []byte(content), 0o600); err != nil {
		w.Fatal(err)
	}
}

func (w *workTrial) results() {
	w.start()
	id := w.put(`echo "$QSERVER_JOB_QUEUE|$QSERVER_JOB_ID|$QSERVER_JOB_ATTEMPT|$QSERVER_URL|$1"`)
	w.awaitOutput(fmt.Sprintf("results|%.0f|1|%s|$HOME *", id, w.server.Addr))
	w.awaitAcks()
	w.wantError(w.put("echo no address >&2; exit 65"), "dead", "permanent failure: exit status 65: no address")
	w.wantError(w.put("echo connecting >&2; echo refused >&2; exit 3"), "delayed", "exit status 3: refused\n\nconnecting\nrefused")
	w.wantError(w.put("exit 75"), "delayed", "exit status 75") // without -retry-later
	w.wantError(w.put("kill -KILL $$"), "delayed", "signal: killed")
	w.awaitOutput("connecting\n")
	w.worker.Stop()
}

// Both the unread input and the output exceed a pipe's capacity.
func (w *workTrial) inputAndOutput() {
	w.start()
	unread := strings.Repeat("#", 300_000)
	w.put("exit 0\n" + unread)
	w.awaitAcks()
	w.wantError(w.put("yes noise | head -n 50000 >&2; echo the end >&2; exit 1\n"+unread), "delayed", "exit status 1: the end\n")
}

func (w *workTrial) background() {
	w.start()
	w.put("(" + untilReleased + "; echo survived >&2) &")
	w.awaitAcks()
	w.awaitOutput("background processes")
	w.release()
	w.awaitOutput("survived")

	id, awaitExit := w.putWatched("sleep 600 2>&- & exit 1")
	w.wantError(id, "delayed", "exit status 1")
	awaitExit()
}

// The command exits with status 0 on SIGTERM, and its child ignores the signal.
func (w *workTrial) timeout() {
	w.start("-timeout", "1s")
	id, awaitExit := w.putWatched("trap 'exit 0' TERM; (trap '' TERM; sleep 600) & wait")
	w.wantError(id, "delayed", "timeout after 1s")
	awaitExit()
}

func (w *workTrial) repeatedSIGTERM() {
	w.start()
	w.put("echo begun; " + untilReleased)
	w.awaitOutput("begun")
	w.worker.Signal(syscall.SIGTERM)
	w.awaitOutput("worker stopping")
	syscall.Kill(-w.worker.Pid, syscall.SIGTERM)
	w.release()
	w.worker.WantExit(0)
	w.awaitAcks()
}

func (w *workTrial) killedWorker() {
	w.start()
	_, awaitExit := w.putWatched("trap '' TERM; sleep 600 & echo begun >&2; wait") // copied once the guard knows the command
	w.awaitOutput("begun")
	syscall.Kill(-w.worker.Pid, syscall.SIGKILL)
	awaitExit()
	w.awaitOutput("the worker died")
}

// The command gets SIGTERM first, so that it can clean up.
func (w *workTrial) lostLease() {
	w.start("-lease", "3s")
	_, awaitExit := w.putWatched("trap 'echo cleaning up; exit' TERM; sleep 600 & echo begun; wait")
	w.awaitOutput("begun")
	harness.MustRun(w, "purge", w.queue, "-yes", "-admin", w.server.HTTP)
	w.awaitOutput("cleaning up")
	awaitExit()
}

func (w *workTrial) commandDisappears() {
	w.start("-concurrency", "2")
	w.put("rm sh")
	w.awaitAcks()
	id := w.put("true")
	w.worker.WantExit(cli.ExitNoInput)
	if attempts, _ := w.awaitMessage(id, "ready")["deliveries"].(float64); attempts != 0 {
		w.Errorf("the job used %v attempts", attempts)
	}
}

// Nothing reads the worker's output, as after "2>&1 | head". Its first log line must not kill it, and no job may fail.
func (w *workTrial) closedOutput() {
	readEnd, writeEnd, err := os.Pipe()
	if err != nil {
		w.Fatal(err)
	}
	readEnd.Close()
	defer writeEnd.Close()
	id := w.put("echo hello")
	cmd := exec.Command("sh", "-c", `exec "$@" >&3 2>&3`, "sh", harness.Binary(w), "work", w.queue, "-url", w.server.Addr, "--", "sh")
	cmd.ExtraFiles = []*os.File{writeEnd}
	harness.Spawn(w.T, cmd).WantExit(cli.ExitNoInput)
	w.awaitMessage(id, "ready")
}

func (w *workTrial) newline() {
	w.startWith("-newline", "--", "sh", "-c", `echo "lines: $(while read -r line; do printf '<%s>' "$line"; done)."`)
	for body, want := range map[string]string{"a": "<a>", "b\n": "<b>", "": "<>", "c\nd": "<c><d>"} {
		w.put(body)
		w.awaitOutput("lines: " + want + ".")
	}
}

func (w *workTrial) noNewline() {
	w.startWith("-newline=false", "--", "sh", "-c", `read -r line || echo "<$line> has no line end"`)
	w.put("a")
	w.awaitOutput("<a> has no line end")
}

func (w *workTrial) variables() {
	w.startWith("--", "sh", "-c", `echo "<$QSERVER_JOB_FLAGS|$QSERVER_JOB_TRACE|$QSERVER_JOB_GROUP|$QSERVER_JOB_KEY>"
		echo "<$QSERVER_JOB_BATCH|$QSERVER_JOB_BATCH_RESULT>"`)
	producer := memcache.New(w.server.Addr)
	producer.Timeout = time.Minute
	defer producer.Close()

	for want, job := range map[string]*memcache.Item{
		"<4294967295|req-1|a b|$é>": {Key: w.queue + "/trace=req-1/group=a%20b/key=$é", Flags: math.MaxUint32},
		"<0||a%00|b%00>":            {Key: w.queue + "/group=a%00/key=b%00"},
		"<0|||>":                    {Key: w.queue},
	} {
		if err := producer.Set(job); err != nil {
			w.Fatalf("set %s: %v", job.Key, err)
		}
		w.awaitOutput(want)
	}

	for _, option := range []string{"/callback=b", "/join=b"} {
		if err := producer.Set(&memcache.Item{Key: w.queue + option}); err != nil {
			w.Fatalf("set %s: %v", option, err)
		}
	}
	if err := producer.Delete(w.queue + "/callback=b/close"); err != nil {
		w.Fatal("close: ", err)
	}
	w.awaitOutput("<" + w.queue + ":b|>")
	w.awaitOutput(`<|{"batch":"` + w.queue + `:b",`)
}

func (w *workTrial) emptyScript() {
	w.writeFile("job", "cat")
	w.startWith("--", "sh", "job")
	w.writeFile("job", "")
	id := w.put("hello")
	w.worker.WantExit(cli.ExitNoInput)
	w.awaitOutput(`"job" is empty`)
	w.awaitMessage(id, "ready")
}

func (w *workTrial) changedScript() {
	w.server.API(w, "PATCH queues/"+w.queue+"/settings", map[string]any{"backoff": "fixed:10ms"})
	w.writeFile("job", "sh\n")
	w.startWith("--", "sh", "job")

	changes := []string{"touch -t 200001010000 job", "chmod +x job", "cp job new; echo >>new; cp new job", "ln -sf new job"}
	for _, change := range changes {
		w.put(change + "; printf $QSERVER_JOB_ATTEMPT >>attempts")
	}
	w.awaitAcks()

	attempts, err := os.ReadFile(filepath.Join(w.dir, "attempts"))
	if want := strings.Repeat("1", len(changes)); string(attempts) != want {
		w.Errorf("the jobs %q ran as attempts %q (error %v), want %q", changes, attempts, err, want)
	}
}

// With job control, the reader leaves the command's process group, and so survives the worker.
func (w *workTrial) wholeBody() {
	w.writeFile("sh", "") // for untilReleased
	w.startWith("--", "bash", "-c", "set -m; (echo begun >&2; "+untilReleased+"; wc -c >count) & wait")
	w.put(strings.Repeat("x", 600_000))
	w.awaitOutput("begun")
	w.worker.Signal(syscall.SIGKILL)
	w.awaitOutput("the worker died")
	w.release()

	var count []byte
	harness.Eventually(w, "the reader's count", func() bool {
		count, _ = os.ReadFile(filepath.Join(w.dir, "count"))
		return len(count) > 0
	})
	if got := strings.TrimSpace(string(count)); got != "600000" {
		w.Errorf("after kill -9 of the worker, the reader got %s bytes, want 600000", got)
	}
}

// startBlocked starts a worker whose standard error is a pipe that nothing reads.
func (w *workTrial) startBlocked(timeout string) {
	readEnd, writeEnd, err := os.Pipe()
	if err != nil {
		w.Fatal(err)
	}
	defer writeEnd.Close()

	cmd := exec.Command("sh", "-c", `exec "$@" 2>&3`, "sh",
		harness.Binary(w), "work", w.queue, "-url", w.server.Addr, "-timeout", timeout, "--", "sh")
	cmd.ExtraFiles = []*os.File{writeEnd}
	w.worker = harness.Spawn(w.T, cmd)
	w.Cleanup(func() { readEnd.Close() })
}

func (w *workTrial) blockedTimeout() {
	w.startBlocked("500ms")
	w.wantError(w.put("exec yes >&2"), "delayed", "timeout after 500ms")
}

func (w *workTrial) blockedSIGTERM() {
	w.startBlocked("1h")
	id := w.put("echo begun; yes noise | head -n 500000 >&2; echo the end >&2; exit 1")
	w.awaitOutput("begun")
	w.worker.Signal(syscall.SIGTERM)
	w.worker.WantExit(0)
	w.wantError(id, "delayed", "exit status 1: the end\n")
}

// No server listens at the URL, so a worker that got as far as taking jobs would wait for one.
func TestWorkRefusesToStart(t *testing.T) {
	environ := []string{"QSERVER_URL=" + harness.FreeAddress(t)}
	for _, tt := range []struct {
		args, want string
		code       int
	}{
		{"work mail ./send --live", "put the command after --", cli.ExitUsage},
		{"work mail* -- true", "is a pattern", cli.ExitUsage},
		{"work -- true", "QUEUE is missing", cli.ExitUsage},
		{"work mail -admin host:1 -- true", "-url", cli.ExitUsage},
		{"work mail -concurrency 0 -- true", "-concurrency", cli.ExitUsage},
		{"work mail -url http://host -- true", "URL", cli.ExitUsage},
		{"work mail -- sh -c read||break", "pass -newline", cli.ExitUsage},
		{"work mail -- ./missing", `cannot start "./missing": no such file`, cli.ExitNoInput},
	} {
		err := run(t.Context(), strings.Fields(tt.args), environ, io.Discard, io.Discard)
		if cli.ExitCode(err) != tt.code || !strings.Contains(harness.ErrText(err), tt.want) {
			t.Errorf("%s: got %v with status %d, want %q with %d", tt.args, err, cli.ExitCode(err), tt.want, tt.code)
		}
	}
}
