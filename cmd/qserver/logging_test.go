package main

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"qserver/cmd/qserver/cli"
	"qserver/e2e/support/harness"
	"qserver/e2e/support/testdisk"
)

// piped is a process whose standard output and error are a pipe that the test controls.
type piped struct {
	t           *testing.T
	cmd         *exec.Cmd
	r, w        *os.File
	exited      chan struct{}
	addr, admin string
}

func newPiped(t *testing.T) *piped {
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { r.Close(); w.Close() })
	return &piped{t: t, r: r, w: w, exited: make(chan struct{}), addr: harness.FreeAddress(t), admin: harness.FreeAddress(t)}
}

// fill makes the next write to the pipe block.
func (p *piped) fill() {
	p.t.Helper()
	raw, err := p.w.SyscallConn()
	if err == nil {
		err = raw.Control(func(fd uintptr) {
			for _, size := range []int{4096, 1} {
				for err := error(nil); err == nil || errors.Is(err, syscall.EINTR); {
					_, err = syscall.Write(int(fd), []byte(strings.Repeat("\n", size)))
				}
			}
		})
	}
	if err != nil {
		p.t.Fatal(err)
	}
}

func (p *piped) start(args ...string) {
	p.t.Helper()
	p.cmd = exec.Command(harness.Binary(p.t), args...)
	p.w.Fd() // blocking mode, as a shell or systemd passes it
	p.cmd.Env, p.cmd.Stdout, p.cmd.Stderr = harness.Environ(), p.w, p.w
	if err := p.cmd.Start(); err != nil {
		p.t.Fatal(err)
	}
	p.w.Close()
	go func() { p.cmd.Wait(); close(p.exited) }()
	p.t.Cleanup(func() { p.cmd.Process.Kill(); <-p.exited })
}

func (p *piped) startServer(args ...string) {
	p.t.Helper()
	p.start(append([]string{"-data", p.t.TempDir(), "-listen", p.addr, "-admin", p.admin}, args...)...)
}

// wantServing waits for the server, makes it log, and enqueues a message.
func (p *piped) wantServing() {
	p.t.Helper()
	harness.Eventually(p.t, "the server is ready", func() bool {
		select {
		case <-p.exited:
			p.t.Fatalf("the server exited: %v", p.cmd.ProcessState)
		default:
		}
		got, err := (&http.Client{Timeout: time.Second}).Get("http://" + p.admin + "/readyz")
		return err == nil && got.Body.Close() == nil && got.StatusCode == http.StatusOK
	})
	p.cmd.Process.Signal(syscall.SIGHUP)
	harness.MustRun(p.t, "pause", "mail", "-admin", p.admin)
	if got := harness.TalkTo(p.t, "tcp", p.addr, "set mail 0 0 1\r\nx\r\nquit\r\n"); got != "STORED\r\n" {
		p.t.Fatalf("set: got %q", got)
	}
}

func (p *piped) wait() *os.ProcessState {
	p.t.Helper()
	select {
	case <-p.exited:
	case <-time.After(harness.Timeout):
		p.t.Fatal("the process does not exit")
	}
	return p.cmd.ProcessState
}

func (p *piped) wantExit(code int) {
	p.t.Helper()
	if got := p.wait(); got.ExitCode() != code {
		p.t.Errorf("got %v, want exit status %d", got, code)
	}
}

var readerFaults = map[string]func(*piped){"exited": func(p *piped) { p.r.Close() }, "stalled": (*piped).fill}

func TestServerOutlivesItsLogReader(t *testing.T) {
	t.Parallel()
	for name, fault := range readerFaults {
		for _, flag := range []string{"-log-level=debug", "-log=-"} {
			t.Run(name+flag, func(t *testing.T) {
				t.Parallel()
				p := newPiped(t)
				fault(p)
				p.startServer(flag)
				p.wantServing()
				p.cmd.Process.Signal(syscall.SIGTERM)
				p.wantExit(0)
			})
		}
	}
}

// occupy makes the server fail late in its startup, when it opens the memcached port.
func (p *piped) occupy() {
	ln, err := net.Listen("tcp", p.addr)
	if err != nil {
		p.t.Fatal(err)
	}
	p.t.Cleanup(func() { ln.Close() })
}

func TestFailedServerExitsWithoutItsLogReader(t *testing.T) {
	t.Parallel()
	for name, fault := range readerFaults {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			p := newPiped(t)
			p.occupy()
			fault(p)
			p.startServer()
			p.wantExit(cli.ExitUnavailable)
		})
	}
}

func TestLateLogReaderGetsTheFatalError(t *testing.T) {
	t.Parallel()
	p, log := newPiped(t), filepath.Join(t.TempDir(), "log")
	p.occupy()
	p.fill()
	p.startServer("-log", log)
	harness.Eventually(t, "the server fails", func() bool {
		text, _ := os.ReadFile(log)
		return strings.Contains(string(text), "exit=69")
	})
	out, _ := io.ReadAll(p.r)
	if got := strings.TrimSpace(string(out)); !strings.HasPrefix(got, "qserver: ") || strings.Count(got, "address already in use") != 1 {
		t.Errorf("standard error: %q", got)
	}
	p.wantExit(cli.ExitUnavailable)
}

// A reload must not wait for a new reader of a named pipe, or the shutdown would wait too.
func TestLogToNamedPipeWithoutReader(t *testing.T) {
	t.Parallel()
	p, fifo := newPiped(t), filepath.Join(t.TempDir(), "fifo")
	if err := syscall.Mkfifo(fifo, 0o600); err != nil {
		t.Fatal(err)
	}
	p.startServer("-log", fifo)
	reader, err := os.Open(fifo)
	if err != nil {
		t.Fatal(err)
	}
	reader.Close()
	p.wantServing()
	p.cmd.Process.Signal(syscall.SIGTERM)
	p.wantExit(0)
}

func TestLogFileOnAFullDisk(t *testing.T) {
	t.Parallel()
	dir, resize := testdisk.Small(t, 4096)
	writeText(t, filepath.Join(dir, "filler"), strings.Repeat("x", 4096))
	p, log := newPiped(t), filepath.Join(dir, "log")
	p.startServer("-log", log)
	p.wantServing()
	p.r.SetReadDeadline(time.Now().Add(harness.Timeout))
	var stderr string
	for lines := bufio.NewScanner(p.r); !strings.Contains(stderr, "msg=ready") && lines.Scan(); {
		stderr += lines.Text() + "\n"
	}
	if !strings.Contains(stderr, "no space left on device") || !strings.Contains(stderr, "msg=ready") {
		t.Errorf("standard error lacks the cause or the log:\n%s", stderr)
	}
	resize(1 << 20)
	p.cmd.Process.Signal(syscall.SIGTERM)
	p.wantExit(0)
	if got, _ := os.ReadFile(log); !strings.Contains(string(got), `msg="log lines dropped"`) || !strings.Contains(string(got), "msg=ended") {
		t.Errorf("the log file does not report its gap and continue:\n%s", got)
	}
}

// The test is not parallel, because another test's child process could briefly hold the pipe open.
func TestCommandEndsQuietlyWithItsReader(t *testing.T) {
	p := newPiped(t)
	p.r.Close()
	p.start("man")
	if got := fmt.Sprint(p.wait()); got != "signal: broken pipe" {
		t.Errorf("got %s, want SIGPIPE, which shells do not report", got)
	}
}
