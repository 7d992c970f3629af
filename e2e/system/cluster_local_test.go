//go:build e2e

package system

import (
	"bytes"
	"errors"
	"io"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"qserver/e2e/support/harness"
	"qserver/e2e/support/testmode"
)

// TestClusterLocal types commands at scripts/cluster-local, ends it in each way, and looks for what it has left behind.
func TestClusterLocal(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		name string
		end  func(in io.Writer, script *os.Process) error
		code int
	}{
		{"quit", func(in io.Writer, _ *os.Process) error { _, err := io.WriteString(in, "quit\n"); return err }, 0},
		{"Ctrl-C", func(_ io.Writer, script *os.Process) error { return syscall.Kill(-script.Pid, syscall.SIGINT) }, 130},
		{"SIGTERM", func(_ io.Writer, script *os.Process) error { return script.Signal(syscall.SIGTERM) }, 130},
	} {
		t.Run(tt.name, func(t *testing.T) {
			if tt.name != "quit" {
				testmode.NeedFull(t)
			}
			dir := t.TempDir()
			script := clusterLocal(t, dir)
			in, err := script.StdinPipe()
			if err != nil {
				t.Fatal(err)
			}
			out := &typescript{}
			script.Stdout, script.Stderr = out, out
			if err := script.Start(); err != nil {
				t.Fatal(err)
			}
			group := -script.Process.Pid
			defer syscall.Kill(group, syscall.SIGKILL)
			for _, step := range []struct{ types, want string }{
				{"", `leads 3 servers(?s:.*)\n> $`},
				{"kill 2\n", `:\d+  not there (?s:.*)\n> $`},
				{"start 2\n", `leads 3 servers(?s:.*)\n> $`},
				{"nonsense\n", `pause 2 (?s:.*)\n> $`},
			} {
				out.begin()
				io.WriteString(in, step.types)
				if !out.shows(step.want) {
					t.Fatalf("%q: no %s in\n%s", step.types, step.want, out)
				}
			}
			if err := tt.end(in, script.Process); err != nil {
				t.Fatal(err)
			}
			defer time.AfterFunc(harness.Timeout, func() { syscall.Kill(group, syscall.SIGKILL) }).Stop()
			if script.Wait(); script.ProcessState.ExitCode() != tt.code {
				t.Errorf("%v, want exit code %d\n%s", script.ProcessState, tt.code, out)
			}
			if err := syscall.Kill(group, 0); !errors.Is(err, syscall.ESRCH) {
				t.Errorf("processes are left: %v", err)
			}
			if left, err := os.ReadDir(dir); err != nil || len(left) > 0 {
				t.Errorf("files are left: %v, %v", left, err)
			}
		})
	}
}

func clusterLocal(t *testing.T, dir string) *exec.Cmd {
	script := exec.Command("../../scripts/cluster-local")
	ports := make([]string, 9)
	for i := range ports {
		ports[i] = harness.PortOf(harness.FreeAddress(t))
	}
	script.Env = append(harness.Environ(), "TMPDIR="+dir, "CLUSTER_LOCAL_PORTS="+strings.Join(ports, " "))
	script.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	return script
}

// A stand-in for go build makes a program that runs a command before it starts server 3.
func TestClusterLocalStart(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct{ command, want string }{
		"slow":    {"sleep 8", "leads 3 servers"},
		"failing": {"echo no space; exit 1", "server 3 has exited:\nno space"},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			for file, text := range map[string]string{
				"go":     `cp "$TMPDIR/server" "$3"`,
				"server": `case $2 in */data3) ` + tt.command + `;; esac; exec "$SERVER" "$@"`,
			} {
				syscall.ForkLock.RLock() // a child that inherited the open file would make it busy
				err := os.WriteFile(dir+"/"+file, []byte("#!/bin/sh\n"+text), 0o755)
				syscall.ForkLock.RUnlock()
				if err != nil {
					t.Fatal(err)
				}
			}
			script, out := clusterLocal(t, dir), &typescript{}
			script.Env = append(script.Env, "PATH="+dir+":"+os.Getenv("PATH"), "SERVER="+harness.Binary(t))
			script.Stdout, script.Stderr = out, out
			if err := script.Start(); err != nil {
				t.Fatal(err)
			}
			defer time.AfterFunc(5*harness.Timeout, func() { syscall.Kill(-script.Process.Pid, syscall.SIGKILL) }).Stop()
			if err := script.Wait(); err != nil || !strings.Contains(out.String(), tt.want) {
				t.Errorf("%v; want %q in\n%s", err, tt.want, out)
			}
		})
	}
}

// typescript is what a program prints, since the last command that was typed.
type typescript struct {
	mu  sync.Mutex // guards the rest
	all bytes.Buffer
}

func (o *typescript) Write(b []byte) (int, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.all.Write(b)
}

func (o *typescript) begin() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.all.Reset()
}

func (o *typescript) String() string {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.all.String()
}

// shows waits until what was printed matches a pattern.
func (o *typescript) shows(pattern string) bool {
	want := regexp.MustCompile(pattern)
	for limit := time.Now().Add(5 * harness.Timeout); time.Now().Before(limit); time.Sleep(10 * time.Millisecond) { // the script builds the server first
		if want.MatchString(o.String()) {
			return true
		}
	}
	return false
}
