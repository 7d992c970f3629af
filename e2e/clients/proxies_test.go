//go:build e2e

package clients

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"qserver/e2e/support/harness"
	"qserver/e2e/support/testmode"
)

// A proxy shares one connection to the server among all its clients, so the server takes them for one. These tests show what
// works and what does not, through a small proxy of this file, and through twemproxy where it is installed.

// proxy is what these tests need of a proxy.
type proxy interface {
	address() string // of its port for clients
	cut()            // ends its connection to the server; it makes another when it needs one
}

// TestMultiplexingProxy runs the tests below through the small proxy.
func TestMultiplexingProxy(t *testing.T) {
	t.Parallel()
	n := harness.StartNode(t)
	p := startMux(t, n.Addr)
	t.Run("a plain ack spares another's job", func(t *testing.T) { plainAcks(t, p, n, "wrong") })
	t.Run("acks by receipt and a lease work", func(t *testing.T) { acksByReceipt(t, p, n, "right") })
	t.Run("with mcrouter's hash stop", func(t *testing.T) { acksByReceipt(t, p, n, "stop|#|") })
	t.Run("a wait holds up all others", func(t *testing.T) { sharedWait(t, p, known(t, p, "wait", n), "wait") })
}

// TestTwemproxy runs them through twemproxy, and spreads queues over two servers by its hash tag.
func TestTwemproxy(t *testing.T) {
	t.Parallel()
	a, b := harness.StartNode(t), harness.StartNode(t)
	p := startTwemproxy(t, a, b)
	t.Run("one queue, one server", func(t *testing.T) { hashTags(t, p, a, b) })
	t.Run("a plain ack spares another's job", func(t *testing.T) { plainAcks(t, p, known(t, p, "{wrong}", a, b), "{wrong}") })
	t.Run("acks by receipt and a lease work", func(t *testing.T) { acksByReceipt(t, p, known(t, p, "{right}", a, b), "{right}") })
	t.Run("a wait holds up all others", func(t *testing.T) { sharedWait(t, p, known(t, p, "{wait}", a, b), "{wait}") })
	t.Run("a dead server comes back", func(t *testing.T) { deadBehindProxy(t, p, known(t, p, "{dead}", a, b), "{dead}") })
}

// known makes a queue through the proxy, empties it, and says on which server it is.
func known(t *testing.T, p proxy, key string, nodes ...*harness.Process) *harness.Process {
	t.Helper()
	c := harness.MustDial(t, p.address())
	c.Do("set "+key+" 0 0 1\r\nx\r\n", "STORED")
	for _, n := range nodes {
		if n.Stat(bareName(key)+"_items") == 1 {
			c.WantTaken(key+"/lease=60", "x")
			c.Do(fmt.Sprintf("delete %s/id=%d\r\n", key, c.Receipt), "DELETED")
			return n
		}
	}
	t.Fatalf("%s is on no server", key)
	return nil
}

// bareName takes off what proxies hash on.
func bareName(key string) string { return strings.TrimSuffix(strings.Trim(key, "{}"), "|#|") }

// plainAcks has one client ack its job while another dies in the middle of an earlier one, which must return.
// key names the queue as the clients do; n has it.
func plainAcks(t *testing.T, p proxy, n *harness.Process, key string) {
	name := bareName(key)
	a, b := harness.MustDial(t, p.address()), harness.MustDial(t, p.address())
	a.Do("set "+key+" 0 0 1\r\nA\r\n", "STORED")
	a.Do("set "+key+" 0 0 1\r\nB\r\n", "STORED")
	a.WantTaken(key, "A")
	b.WantTaken(key, "B")
	b.Do("delete "+key+"\r\n", "DELETED")
	a.Close()

	p.cut()
	harness.MustDial(t, n.Addr).WantSoon(name, "A")
}

// acksByReceipt is what works: each message under a lease and acked, extended and given back by its receipt.
func acksByReceipt(t *testing.T, p proxy, n *harness.Process, key string) {
	name := bareName(key)
	a, b := harness.MustDial(t, p.address()), harness.MustDial(t, p.address())
	for _, body := range []string{"A", "B", "C"} {
		a.Do("set "+key+"/pri=9 0 0 1\r\n"+body+"\r\n", "STORED")
	}
	a.WantTaken(key+"/lease=60", "A")
	b.WantTaken(key+"/lease=60", "B")
	b.Do(fmt.Sprintf("delete %s/id=%d\r\n", key, b.Receipt), "DELETED")
	if got := n.Stat(name + "_total_acked"); got < 1 {
		t.Error("nothing was acked")
	}
	b.WantTaken(key+"/lease=60", "C")
	a.Do(fmt.Sprintf("touch %s/id=%d 1\r\n", key, a.Receipt), "TOUCHED")
	a.Close() // A's worker dies: A comes back when its lease ends
	c := harness.MustDial(t, p.address())
	c.WantSoon(key+"/lease=60", "A")

	// The dead one's ack comes late after all: it is told so, and harms nobody.
	late := harness.MustDial(t, p.address())
	late.Do(fmt.Sprintf("delete %s/id=%d\r\n", key, a.Receipt), "NOT_FOUND")

	// The proxy may lose its connection: a lease does not end with it.
	p.cut()
	c, b = redial(t, p, c), redial(t, p, b)
	c.Do(fmt.Sprintf("touch %s/id=%d 60\r\n", key, c.Receipt), "TOUCHED")
	c.Do(fmt.Sprintf("delete %s/id=%d/release=0\r\n", key, c.Receipt), "DELETED")
	c.WantTaken(key+"/lease=60", "A")
	c.Do(fmt.Sprintf("delete %s/id=%d\r\n", key, c.Receipt), "DELETED")
	b.Do(fmt.Sprintf("delete %s/id=%d\r\n", key, b.Receipt), "DELETED")
	if got := n.Stat(name + "_items"); got != 0 {
		t.Errorf("%d messages left, want none", got)
	}
}

// redial is c on another connection to the proxy, which may have begun anew.
func redial(t *testing.T, p proxy, c *harness.Conn) *harness.Conn {
	t.Helper()
	c.Close()
	again := harness.MustDial(t, p.address())
	again.Receipt = c.Receipt
	return again
}

// sharedWait is why nobody may wait through a proxy: the others' commands come behind the wait.
func sharedWait(t *testing.T, p proxy, n *harness.Process, key string) {
	name := bareName(key)
	a, b, direct := harness.MustDial(t, p.address()), harness.MustDial(t, p.address()), harness.MustDial(t, n.Addr)
	if _, err := fmt.Fprintf(a, "get %s/t=60000\r\n", key); err != nil {
		t.Fatal(err)
	}
	harness.Eventually(t, "a waiting client", func() bool { return n.Stat(name+"_waiters") == 1 })
	if _, err := fmt.Fprintf(b, "delete %s\r\n", key); err != nil {
		t.Fatal(err)
	}
	b.SetReadDeadline(time.Now().Add(100 * time.Millisecond))
	if got, err := b.R.Peek(1); !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("answered (%q, %v) while another client waits", got, err)
	}
	b.SetReadDeadline(time.Now().Add(harness.Timeout))
	direct.Do("set "+name+" 0 0 1\r\nx\r\n", "STORED")
	if got, err := b.Line(); got != "DELETED" { // and it acked what the other had waited for
		t.Errorf("behind the wait: got %q, %v", got, err)
	}
}

// hashTags puts queues on two servers: with {NAME} all keys of a queue go to one, without they don't.
func hashTags(t *testing.T, p proxy, a, b *harness.Process) {
	c := harness.MustDial(t, p.address())
	const queues = 20
	for i := range queues {
		tag := fmt.Sprintf("{tag%d}", i)
		for _, option := range []string{"", "/delay=0", "/pri=7", "/dedup=x"} {
			c.Do("set "+tag+option+" 0 0 1\r\nx\r\n", "STORED")
			c.Do(fmt.Sprintf("set bare%d%s 0 0 1\r\nx\r\n", i, option), "STORED")
		}
	}
	atA, atB, split := 0, 0, 0
	for i := range queues {
		switch na, nb := a.Stat(fmt.Sprintf("tag%d_items", i)), b.Stat(fmt.Sprintf("tag%d_items", i)); {
		case na == 4 && nb == -1:
			atA++
		case nb == 4 && na == -1:
			atB++
		default:
			t.Errorf("tag%d: %d messages on one server, %d on the other, want 4 on one", i, na, nb)
		}
		if a.Stat(fmt.Sprintf("bare%d_items", i)) > 0 && b.Stat(fmt.Sprintf("bare%d_items", i)) > 0 {
			split++
		}
	}
	t.Logf("%d queues are on one server, %d on the other; %d of %d without a tag are split", atA, atB, split, queues)
	if atA == 0 || atB == 0 {
		t.Error("all queues are on one server")
	}
	if split == 0 {
		t.Error("no queue without a tag is split: then the tag would not be needed")
	}
	for i := range queues {
		key := fmt.Sprintf("{tag%d}", i)
		for range 4 {
			c.WantTaken(key+"/lease=60", "x")
			c.Do(fmt.Sprintf("delete %s/id=%d\r\n", key, c.Receipt), "DELETED")
		}
		if _, ok := c.Take(key + "/lease=60"); ok {
			t.Errorf("%s: a fifth message", key)
		}
	}
}

// deadBehindProxy kills the queue's server and starts it again.
func deadBehindProxy(t *testing.T, p proxy, n *harness.Process, key string) {
	c := harness.MustDial(t, p.address())
	c.Do("set "+key+" 0 0 4\r\nkept\r\n", "STORED")
	n.Kill()
	for i := range 3 {
		got := c.Ask("set " + key + " 0 0 4\r\nlost\r\n")
		if !strings.HasPrefix(got, "SERVER_ERROR ") || i > 0 && got != "SERVER_ERROR Connection refused" { // the first may meet the end of the old connection
			t.Errorf("set on a dead server: got %q, want SERVER_ERROR Connection refused", got)
		}
	}
	n.Start()
	c.Do("set "+key+" 0 0 5\r\nafter\r\n", "STORED")
	for _, body := range []string{"kept", "after"} {
		c.WantTaken(key+"/lease=60", body)
		c.Do(fmt.Sprintf("delete %s/id=%d\r\n", key, c.Receipt), "DELETED")
	}
}

// mux is a small proxy as twemproxy and mcrouter are: one connection to the server, on which its clients' commands follow each
// other.
type mux struct {
	t       *testing.T
	backend string
	ln      net.Listener

	mu     sync.Mutex    // one exchange at a time
	server *harness.Conn // nil: not connected
}

func startMux(t *testing.T, backend string) *mux {
	t.Helper()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	m := &mux{t: t, backend: backend, ln: ln}
	var clients sync.WaitGroup
	clients.Go(func() {
		for {
			nc, err := ln.Accept()
			if err != nil {
				return
			}
			clients.Go(func() { m.serve(nc) })
		}
	})
	t.Cleanup(func() {
		ln.Close()
		m.cut()
		clients.Wait()
	})
	return m
}

func (m *mux) address() string { return m.ln.Addr().String() }

func (m *mux) cut() {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.server != nil {
		m.server.Close()
		m.server = nil
	}
}

// serve passes one client's commands on, each when the one before is answered.
func (m *mux) serve(nc net.Conn) {
	defer nc.Close()
	client := harness.NewConn(nc)
	for {
		line, err := client.Line()
		if err != nil {
			return
		}
		command := []byte(line + "\r\n")
		if f := strings.Fields(line); f[0] == "set" {
			n, err := strconv.Atoi(f[4])
			body := make([]byte, n+2)
			if _, readErr := io.ReadFull(client.R, body); errors.Join(err, readErr) != nil {
				return
			}
			command = append(command, body...)
		}
		reply, err := m.exchange(command)
		if err == nil {
			_, err = nc.Write(reply)
		}
		if err != nil {
			return
		}
	}
}

// exchange sends a command to the server and returns the whole answer.
func (m *mux) exchange(command []byte) ([]byte, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.server == nil {
		var err error
		if m.server, err = harness.Dial(m.backend); err != nil {
			return nil, err
		}
	}
	if _, err := m.server.Write(command); err != nil {
		return nil, err
	}
	var reply []byte
	for {
		line, err := m.server.Line()
		if err != nil {
			return nil, err
		}
		reply = append(reply, line+"\r\n"...)
		f := strings.Fields(line)
		if f[0] != "VALUE" {
			return reply, nil
		}
		n, err := strconv.Atoi(f[3])
		body := make([]byte, n+2)
		if _, readErr := io.ReadFull(m.server.R, body); errors.Join(err, readErr) != nil {
			return nil, errors.Join(err, readErr)
		}
		reply = append(reply, body...)
	}
}

// twemproxy is a running one.
type twemproxy struct {
	t       testing.TB
	program string
	config  string
	listen  string
	cmd     *exec.Cmd
	output  bytes.Buffer
}

// startTwemproxy runs one in front of two servers. It hashes what is in braces and, if no other options are given, leaves dead
// servers in their places.
func startTwemproxy(t testing.TB, a, b *harness.Process, options ...string) *twemproxy {
	t.Helper()
	if options == nil {
		options = []string{"auto_eject_hosts: false"}
	}
	program := testmode.NeedProgram(t, "nutcracker")
	p := &twemproxy{t: t, program: program, config: filepath.Join(t.TempDir(), "nutcracker.yml"), listen: harness.FreeAddress(t)}
	config := fmt.Sprintf(`queues:
  listen: %s
  hash: fnv1a_64
  hash_tag: "{}"
  distribution: ketama
  %s
  servers:
   - %s:1 first
   - %s:1 second
`, p.listen, strings.Join(options, "\n  "), a.Addr, b.Addr)
	if err := os.WriteFile(p.config, []byte(config), 0o600); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		p.stop()
		if t.Failed() {
			t.Logf("twemproxy printed\n%s", p.output.String())
		}
	})
	p.start()
	return p
}

func (p *twemproxy) start() {
	p.t.Helper()
	p.cmd = exec.Command(p.program, "-c", p.config, "-a", "127.0.0.1", "-s", harness.PortOf(harness.FreeAddress(p.t)))
	p.cmd.Stdout, p.cmd.Stderr = &p.output, &p.output
	if err := p.cmd.Start(); err != nil {
		p.t.Fatal(err)
	}
	harness.WaitListening(p.t, p.listen)
}

func (p *twemproxy) stop() {
	p.cmd.Process.Signal(syscall.SIGKILL)
	p.cmd.Wait()
}

func (p *twemproxy) address() string { return p.listen }

// cut starts it anew: it closes a connection to the server only with itself.
func (p *twemproxy) cut() {
	p.stop()
	p.start()
}
