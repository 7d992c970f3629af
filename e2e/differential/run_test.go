//go:build e2e

package differential

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"qserver/e2e/support/harness"
)

type backend string

const (
	redis   backend = "redis"
	qserver backend = "qserver"
)

// waitLimit bounds every wait. It covers a framework's boot on a loaded machine.
const waitLimit = 2 * harness.Timeout

// run is one scenario on one backend, with a server of its own.
type run struct {
	*testing.T
	backend backend
	server  *harness.Process
	url     string   // TEST_URL, which a scenario may change before it starts a program
	dir     string   // TEST_DIR
	log     string   // TEST_LOG
	env     []string // further variables for every program
}

func newRun(t *testing.T, b backend, serverFlags ...string) *run {
	r := &run{T: t, backend: b, dir: t.TempDir(), log: filepath.Join(t.TempDir(), "log")}
	r.server = &harness.Process{T: t, Addr: harness.FreeAddress(t), Dir: t.TempDir()}
	r.url = string(b) + "://" + r.server.Addr
	if b == qserver {
		r.url += "?timeout=50&retry=50" // which a loaded machine does not reach
		r.server.Program, r.server.Args = []string{harness.Binary(t)}, []string{"-sync", "never", "-drain", "0s", "-allow-flush-all"}
		r.server.Args = append(r.server.Args, serverFlags...)
	}
	r.startServer()
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("events: %#v", collapse(r.events()))
		}
	})
	return r
}

// startServer starts the server. After r.server.Stop, it has the same address and data.
func (r *run) startServer() {
	r.Helper()
	if r.backend == redis {
		r.server = harness.StartRedis(r.T, r.server.Addr, r.server.Dir, "--appendonly", "yes", "--appendfsync", "no")
	} else {
		r.server.Start()
	}
}

// start starts a program of the application in its own process group. A nil Env means harness.Environ.
func (r *run) start(cmd *exec.Cmd) *harness.Process {
	r.Helper()
	if cmd.Env == nil {
		cmd.Env = harness.Environ()
	}
	cmd.Env = append(cmd.Env, "TEST_BACKEND="+string(r.backend), "TEST_URL="+r.url, "TEST_LOG="+r.log, "TEST_DIR="+r.dir)
	cmd.Env = append(cmd.Env, r.env...)
	return harness.SpawnGroup(r.T, cmd)
}

// finish runs a program that must succeed, and returns its output.
func (r *run) finish(cmd *exec.Cmd) string {
	r.Helper()
	p := r.start(cmd)
	if status := r.awaitExit(p); status != 0 {
		r.Fatalf("%s: %v", cmd, cmd.ProcessState)
	}
	return p.Output()
}

// awaitExit returns a program's exit status, or -1 if a signal ended it.
func (r *run) awaitExit(p *harness.Process) int {
	r.Helper()
	r.until("the exit of "+p.Cmd.String(), func() bool { return !p.Running() })
	return p.Cmd.ProcessState.ExitCode()
}

// until polls a condition.
func (r *run) until(what string, done func() bool) {
	r.Helper()
	for start := time.Now(); !done(); time.Sleep(min(10*time.Millisecond+time.Since(start)/50, time.Second)) {
		if time.Since(start) > waitLimit {
			r.Fatalf("timed out waiting for %s", what)
		}
	}
}

// await waits until n events start with prefix.
func (r *run) await(prefix string, n int) {
	r.Helper()
	r.until(fmt.Sprintf("%d events %q", n, prefix), func() bool { return r.count(prefix) >= n })
}

// count returns how many events so far start with prefix.
func (r *run) count(prefix string) (n int) {
	for _, event := range r.events() {
		if strings.HasPrefix(event, prefix) {
			n++
		}
	}
	return n
}

func (r *run) events() (events []string) {
	text, _ := os.ReadFile(r.log) // missing until the first event
	for line := range strings.Lines(string(text)) {
		if event, complete := strings.CutSuffix(line, "\n"); complete {
			events = append(events, event)
		}
	}
	return events
}

// note adds an event that the scenario observed, such as an exit status or the final state.
func (r *run) note(format string, args ...any) {
	r.Helper()
	r.appendTo(r.log, fmt.Sprintf(format, args...)+"\n")
}

// open lets the jobs that wait at a gate continue.
func (r *run) open(gate string) {
	r.Helper()
	r.appendTo(filepath.Join(r.dir, gate), "")
}

func (r *run) appendTo(path, text string) {
	r.Helper()
	file, err := os.OpenFile(path, os.O_WRONLY|os.O_APPEND|os.O_CREATE, 0o600)
	if err == nil {
		defer file.Close()
		_, err = file.WriteString(text)
	}
	if err != nil {
		r.Fatal(err)
	}
}
