package harness

import (
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"testing"
	"time"
)

// AnyPort lets the system choose a loopback port.
const AnyPort = "127.0.0.1:0"

// StartProgram starts a server with default settings. At the end of the test it must shut down cleanly.
func StartProgram(t testing.TB, program string, args ...string) *Process {
	t.Helper()

	server := &Process{T: t, Program: []string{program}, Dir: t.TempDir(), Addr: AnyPort, Args: args}
	server.Start()

	t.Cleanup(func() {
		server.Stop()
		if t.Failed() {
			t.Logf("qserver printed\n%s", server.Output())
		}
	})
	return server
}

// NewNode prepares a server for crash tests. Its log segments and memory are small, so that they fill up often.
func NewNode(t testing.TB, dir, address string, args ...string) *Process {
	t.Helper()
	return &Process{
		T:        t,
		Program:  []string{Binary(t)},
		Dir:      dir,
		Addr:     address,
		Args:     args,
		defaults: []string{"-ulim", "64KiB", "-memory", "8MiB", "-max-held", "1000000"},
	}
}

// StartNode starts a server that can be killed and restarted with the same address and data.
func StartNode(t testing.TB, args ...string) *Process {
	t.Helper()
	node := NewNode(t, DataDir(t), FreeAddress(t), args...)
	node.Start()
	return node
}

// DataDir returns a temporary directory that is kept if the test fails.
func DataDir(t testing.TB) string {
	t.Helper()

	dir, err := os.MkdirTemp("", "qserver-data")
	if err != nil {
		t.Fatal(err)
	}

	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("the data directory is kept: %s", dir)
			return
		}
		os.RemoveAll(dir)
	})
	return dir
}

// Flags returns all flags that Launch passes to the server.
func (p *Process) Flags() []string {
	return slices.Concat([]string{"-data", p.Dir, "-listen", p.Addr, "-admin", AnyPort}, p.defaults, p.Args)
}

// Launch starts the server without waiting for it. It is killed at the end of the test.
func (p *Process) Launch() {
	p.T.Helper()

	args := slices.Concat(p.Program, p.Flags())
	cmd := exec.Command(args[0], args[1:]...)
	cmd.Env = Environ()
	p.spawn(cmd)
}

// Ready waits until the server is serving, and reads its addresses from its log. It returns false if the server exits
// first, or after Timeout.
func (p *Process) Ready() bool {
	_, ready := p.Line("msg=ready")

	// Signals must reach the server, not a wrapper such as strace, even if it never became ready.
	if pid, err := strconv.Atoi(p.Logged("qserver starts", "pid")); err == nil {
		p.Pid = pid
	}
	if !ready {
		return false
	}

	// Do not rewrite an unchanged address: that would be a data race with clients that read it during a restart.
	if address := p.Logged("memcached port open", "address"); address != p.Addr {
		p.Addr = address
	}
	if address := p.Logged("admin port open", "address"); address != p.HTTP {
		p.HTTP = address
	}
	return true
}

// Start launches the server and waits until it is ready.
func (p *Process) Start() {
	p.T.Helper()
	p.Launch()
	if !p.Ready() {
		p.T.Fatalf("qserver did not start:\n%s", p.Output())
	}
}

// Port returns the number of the memcached port.
func (p *Process) Port() string { return PortOf(p.Addr) }

// HTTPPort returns the number of the HTTP port.
func (p *Process) HTTPPort() string { return PortOf(p.HTTP) }

// Stat returns a number from "stats queues", such as jobs_items, or -1 if there is none.
func (p *Process) Stat(name string) int {
	p.T.Helper()

	conn := p.Connect(p.T)
	defer conn.Close()

	value, err := conn.Stat(name)
	if err != nil {
		p.T.Fatalf("stats: %v", err)
	}
	return value
}

// Talk sends commands on a new connection and returns all responses. The last command must be quit.
func (p *Process) Talk(t testing.TB, commands string) string {
	t.Helper()

	// Avoid MustDial: its t.Cleanup could close the connection while a background goroutine is still in Talk.
	conn, err := Dial(p.Addr)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()

	conn.t = t
	return talk(t, p.logIn(conn), commands)
}

// TalkTo sends commands on a new connection to any address, and returns all responses. The last command must be quit.
func TalkTo(t testing.TB, network, address, commands string) string {
	t.Helper()

	conn, err := net.Dial(network, address)
	if err != nil {
		t.Fatal(err)
	}
	return talk(t, conn, commands)
}

// talk sends commands, and returns all that the server sends until it hangs up. It closes conn.
func talk(t testing.TB, conn net.Conn, commands string) string {
	t.Helper()
	defer conn.Close()

	conn.SetDeadline(time.Now().Add(Timeout))
	if _, err := io.WriteString(conn, commands); err != nil {
		t.Fatal(err)
	}

	reply, err := io.ReadAll(conn)
	if err != nil {
		t.Fatal(err)
	}
	return string(reply)
}

// EnqueueJob enqueues a job in the queue "jobs".
func (p *Process) EnqueueJob(t testing.TB, job string) {
	t.Helper()

	commands := fmt.Sprintf("set jobs 0 0 %d\r\n%s\r\nquit\r\n", len(job), job)
	if got := p.Talk(t, commands); got != "STORED\r\n" {
		t.Fatalf("set: got %q", got)
	}
}
