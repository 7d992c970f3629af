package harness

import (
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"
)

// Process is a child process whose output is collected, usually a server.
type Process struct {
	// Launch uses these fields, which may change between runs.
	T       testing.TB
	Program []string  // the binary, after a wrapper such as strace if there is one
	Dir     string    // data directory
	Addr    string    // of the memcached port; Ready replaces port 0
	Args    []string  // further flags
	Log     io.Writer // if set, gets a copy of the output

	Dial func(address string) (net.Conn, error) // if set, GetJSON connects with it

	Production *Production // the set-up that this node belongs to, or nil

	// These fields describe the latest run.
	HTTP  string // address of the HTTP port, set by Ready
	Cmd   *exec.Cmd
	Pid   int           // after Ready that of the server, not its wrapper
	Ended chan struct{} // closed when the process has exited and its output is complete

	defaults []string // flags that Args may override
	mu       sync.Mutex
	output   strings.Builder
}

// Exec starts any command as the process's next run. The caller must end it.
func (p *Process) Exec(cmd *exec.Cmd) error {
	p.mu.Lock()
	p.output.Reset()
	p.mu.Unlock()

	cmd.Stdout = p
	cmd.Stderr = p
	cmd.WaitDelay = 10 * time.Second // an orphaned grandchild may keep the output pipe open
	if err := cmd.Start(); err != nil {
		return err
	}

	ended := make(chan struct{})
	p.Cmd = cmd
	p.Pid = cmd.Process.Pid
	p.Ended = ended

	go func() {
		defer close(ended)
		cmd.Wait()

		// A killed process cannot report a race through its exit code.
		if output := p.Output(); p.T != nil && strings.Contains(output, "WARNING: DATA RACE") {
			p.T.Errorf("%s has a data race:\n%s", cmd, output)
		}
	}()
	return nil
}

// Spawn starts any command, and kills it at the end of the test.
func Spawn(t testing.TB, cmd *exec.Cmd) *Process {
	t.Helper()
	process := &Process{T: t}
	process.spawn(cmd)
	return process
}

// spawn starts cmd as the process's next run, and kills it at the end of the test.
func (p *Process) spawn(cmd *exec.Cmd) {
	p.T.Helper()
	if err := p.Exec(cmd); err != nil {
		p.T.Fatal(err)
	}
	p.T.Cleanup(p.Kill)
}

// Write appends to the collected output.
func (p *Process) Write(data []byte) (int, error) {
	p.mu.Lock()
	defer p.mu.Unlock()

	if p.Log != nil {
		p.Log.Write(data)
	}
	return p.output.Write(data)
}

// Output returns what the latest run has printed so far.
func (p *Process) Output() string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.output.String()
}

// Line waits for a line that contains text. If the process exits without one, or after Timeout, it returns all output and false.
func (p *Process) Line(text string) (line string, ok bool) {
	poll(func() bool {
		running := p.Running() // before reading, so that the last output of an exiting process is not missed
		for candidate := range strings.Lines(p.Output()) {
			isComplete := strings.HasSuffix(candidate, "\n")
			if isComplete && strings.Contains(candidate, text) {
				line = candidate
				ok = true
				return true
			}
		}
		return !running
	})

	if !ok {
		return p.Output(), false
	}
	return line, true
}

// Logged returns the value of key in the first log line so far that contains text, or "".
func (p *Process) Logged(text, key string) string {
	pattern := regexp.MustCompile(regexp.QuoteMeta(text) + ".* " + key + `=(\S+)`)
	match := pattern.FindStringSubmatch(p.Output())
	if match == nil {
		return ""
	}
	return match[1]
}

// Running reports whether the process has started and not exited.
func (p *Process) Running() bool {
	select {
	case <-p.Ended:
		return false
	default:
		return p.Cmd != nil
	}
}

// Signal sends a signal, unless the process has exited.
func (p *Process) Signal(signal syscall.Signal) {
	if p.Running() {
		syscall.Kill(p.Pid, signal)
	}
}

// Kill sends SIGKILL and waits for the process, and its wrapper, to exit.
func (p *Process) Kill() {
	p.Signal(syscall.SIGKILL)

	select {
	case <-p.Ended:
	case <-time.After(5 * time.Second):
		p.Cmd.Process.Kill() // a wrapper, such as strace, may outlive the server
		<-p.Ended
	}
}

// Stop sends SIGTERM and waits for exit code 0. A data race causes another code.
func (p *Process) Stop() {
	p.T.Helper()
	p.Signal(syscall.SIGTERM)
	p.WantExit(0)
}

// WantExit waits until the process exits, which it must do with this code.
func (p *Process) WantExit(code int) {
	p.T.Helper()

	exited := poll(func() bool { return !p.Running() })
	if !exited {
		p.T.Fatalf("%s does not exit:\n%s", p.Cmd, p.Output())
	}

	if p.Cmd.ProcessState.ExitCode() != code {
		p.T.Fatalf("%s: %v, want exit code %d:\n%s", p.Cmd, p.Cmd.ProcessState, code, p.Output())
	}
}

// Suspend sends SIGSTOP. On Linux it waits until every thread has stopped.
func (p *Process) Suspend() {
	p.T.Helper()
	p.Signal(syscall.SIGSTOP)

	Eventually(p.T, "all threads stop", func() bool {
		stats, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/stat", p.Pid))
		for _, path := range stats {
			stat, err := os.ReadFile(path)
			if err != nil {
				continue // the thread has exited
			}

			// The file starts with "PID (NAME) STATE". A stopped thread has the state T, or t under a tracer.
			isStopped := strings.Contains(strings.ToUpper(string(stat)), ") T")
			if !isStopped {
				return false
			}
		}
		return true
	})
}

// Resume continues a suspended process.
func (p *Process) Resume() { p.Signal(syscall.SIGCONT) }
