package memcache_test

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"os/exec"
	"regexp"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"qserver/e2e/support/testmode"
	"qserver/protocol/memcache"
	"qserver/storage"
)

// Cases from public bug reports of such servers and their clients; a test's name has the case's id.

func TestBadCommandsKeepTheConnection(t *testing.T) {
	bubble(t, nil, func(t *testing.T, s *server) {
		c := s.dial()
		c.do("bogus x y\r\n", "ERROR\r\n")
		c.wantOpen()
		c.do(repeat("bogus x y\r\n", 100), repeat("ERROR\r\n", 100))
		c.wantOpen()
	})
}

func TestHTTPIsClosedAndLogged(t *testing.T) {
	log := &logged{}
	bubble(t, func(s *memcache.Server, _ *storage.Options) { s.Log = slog.New(log) }, func(t *testing.T, s *server) {
		for _, request := range []string{"POST / HTTP/1.1\r\nHost: a\r\n\r\nset q 0 0 1\r\nx\r\n", "GET / HTTP/1.0\r\nHost: a\r\n\r\nset q 0 0 1\r\nx\r\n"} {
			c := s.dial()
			c.send(request)
			c.wantEnd()
		}
		if got := s.queue("q").TotalItems; got != 0 {
			t.Errorf("got %d messages, want none", got)
		}
		if got := log.count("an HTTP client was disconnected"); got != 1 {
			t.Errorf("got %d log lines, want 1", got)
		}
		s.dial().do("get q\r\n", "END\r\n")
	})
}

func TestKeyOneByteTooLong(t *testing.T) {
	bubble(t, nil, func(t *testing.T, s *server) {
		c := s.dial()
		long, longer := repeat("a", 250), repeat("a", 251)
		c.do("set "+long+" 0 0 2\r\nhi\r\n", "STORED\r\n")
		c.do("set "+longer+" 0 0 2\r\nhi\r\nversion\r\n", format+version)
		c.do("get "+longer+"\r\nversion\r\n", format+version)
		c.do("delete "+longer+"\r\nversion\r\n", format+version)
		c.do("get "+long+"\r\n", "VALUE "+long+" 0 2\r\nhi\r\nEND\r\n")
		c.do("delete "+long+"\r\n", "DELETED\r\n")
	})
}

func TestMissizedSets(t *testing.T) {
	for _, in := range []string{"set q 0 0 3\r\nabcdef\r\nversion\r\n", "set q 0 0 x\r\nflush_all\r\nversion\r\n", "set q 0 0 -1\r\nflush_all\r\nversion\r\n"} {
		bubble(t, func(s *memcache.Server, _ *storage.Options) { s.AllowFlushAll = true }, func(t *testing.T, s *server) {
			s.dial().do(repeat("set q2 0 0 1\r\nx\r\n", 5), repeat("STORED\r\n", 5))
			c := s.dial()
			c.send(in)
			if got := c.line(); !strings.HasPrefix(got, "CLIENT_ERROR ") {
				t.Errorf("%q: got %q, want one CLIENT_ERROR", in, got)
			}
			c.wantEnd()
			if got := s.queue("q2").Items; got != 5 {
				t.Errorf("%q: q2 has %d messages, want 5", in, got)
			}
		})
	}
}

func TestNoreplyBinds(t *testing.T) {
	bubble(t, nil, func(t *testing.T, s *server) {
		c := s.dial()
		c.send("set q 0 1.5 3 noreply\r\nbar\r\nget q\r\n")
		c.wantEnd() // without an error line
	})
}

func TestExtraBlanks(t *testing.T) {
	bubble(t, nil, func(t *testing.T, s *server) {
		c := s.dial()
		c.do("get q \r\nget  q\r\nversion \r\n", "END\r\nEND\r\n"+version)
		c.send("stats \r\n")
		if got := c.line(); !strings.HasPrefix(got, "STAT pid ") {
			t.Errorf("stats and a blank: got %q", got)
		}
	})
}

func TestCommandsInSlices(t *testing.T) {
	const in, want = "set q 5 0 4\r\nA\r\nB\r\nget q\r\ndelete q\r\n", "STORED\r\nVALUE q 5 4\r\nA\r\nB\r\nEND\r\nDELETED\r\n"
	bubble(t, nil, func(t *testing.T, s *server) {
		for cut := range len(in) {
			c := s.dial()
			c.send(in[:cut])
			synctest.Wait()
			c.send(in[cut:])
			c.want(want)
		}
	})
}

func TestManyKeys(t *testing.T) { testManyKeys(t) }

func BenchmarkTargetManyKeys(b *testing.B) {
	for b.Loop() {
		testManyKeys(b)
	}
}

func testManyKeys(t testing.TB) {
	s := start(t, tcp, nil)
	c := s.dial()
	var line strings.Builder
	line.WriteString("get")
	for i := range 10_000 {
		fmt.Fprintf(&line, " k%d", i)
	}
	line.WriteString("\r\n")
	begin := time.Now()
	lines := testmode.Size(50, 5)
	c.do(strings.Repeat(line.String(), lines), repeat("END\r\n", lines))
	testmode.Target(t, "answering the lines of 10,000 keys", time.Since(begin), 10*time.Second)
	c.send("get " + repeat("pwned ", 1<<19) + "\r\n")
	c.want("CLIENT_ERROR line too long\r\n")
	c.wantEnd()
}

func TestOneWaitForAllKeys(t *testing.T) {
	bubble(t, func(s *memcache.Server, _ *storage.Options) { s.Wait = 2 * time.Second }, func(t *testing.T, s *server) {
		c := s.dial()
		begin := time.Now()
		c.send("get" + repeat(" a b", 5000) + "\r\n")
		sleep(1.9)
		c.wantNothing()
		sleep(0.2)
		c.want("END\r\n")
		if took := time.Since(begin); took > 3*time.Second {
			t.Errorf("took %v, want one wait", took)
		}
	})
}

func TestBinaryClientIsServed(t *testing.T) {
	bubble(t, nil, func(t *testing.T, s *server) {
		c := s.dial()
		c.do("\x80\x0b"+repeat("\x00", 10)+"\x01\x02\x03\x04"+repeat("\x00", 8),
			"\x81\x0b\x00\x00\x00\x00\x00\x00\x00\x00\x00\x05\x01\x02\x03\x04"+repeat("\x00", 8)+"1.2.3")
		c.do("\x80\x20"+repeat("\x00", 22), "\x81\x20"+repeat("\x00", 5)+"\x81\x00\x00\x00\x0f"+repeat("\x00", 12)+"Unknown command")
	})
}

func TestQuitReturnsWhatIsHeld(t *testing.T) {
	s := start(t, tcp, nil)
	a, b := s.dial(), s.dial()
	a.do("set q 0 0 1\r\nx\r\nget q\r\n", "STORED\r\nVALUE q 0 1\r\nx\r\nEND\r\n")
	a.send("quit\r\n")
	a.wantEnd()
	b.do("get q\r\n", "VALUE q 0 1\r\nx\r\nEND\r\n")
}

// logged is a slog.Handler that counts messages.
type logged struct {
	mu       sync.Mutex // guards messages
	messages []string
}

func (l *logged) Enabled(context.Context, slog.Level) bool { return true }
func (l *logged) WithAttrs([]slog.Attr) slog.Handler       { return l }
func (l *logged) WithGroup(string) slog.Handler            { return l }
func (l *logged) Handle(_ context.Context, r slog.Record) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.messages = append(l.messages, r.Message)
	return nil
}

func (l *logged) count(message string) int {
	l.mu.Lock()
	defer l.mu.Unlock()
	n := 0
	for _, m := range l.messages {
		if m == message {
			n++
		}
	}
	return n
}

// Kestrel's Ruby client reads its queues' numbers from STATS, sent with a bare line feed. Memcached's clients, in lower case, get
// none but memcached's.
func TestKestrelStats(t *testing.T) {
	bubble(t, nil, func(t *testing.T, s *server) {
		c := s.dial()
		c.do("set work 0 0 5\r\nhello\r\n", "STORED\r\n")
		c.do("set work_done 0 0 1\r\nx\r\nget work_done/open/t=10\r\n", "STORED\r\nVALUE work_done/open/t=10 0 1\r\nx\r\nEND\r\n")
		sleep(3)
		c.send("STATS\n")
		got := map[string]string{}
		form := regexp.MustCompile(`^STAT queue_(\S+?)_(items|bytes|total_items|logsize|expired_items|mem_items|mem_bytes|age|discarded|waiters|open_transactions) (\d+)$`)
		for line := c.line(); line != "END"; line = c.line() {
			if m := form.FindStringSubmatch(line); m != nil {
				got[m[1]+" "+m[2]] = m[3]
			} else if line == "" {
				t.Fatal("no END")
			}
		}
		for name, want := range map[string]string{
			"work items": "1", "work bytes": "5", "work total_items": "1", "work expired_items": "0", "work discarded": "0", "work waiters": "0",
			"work age": "3000", "work open_transactions": "0", "work_done items": "1", "work_done open_transactions": "1",
		} {
			if got[name] != want {
				t.Errorf("%s: got %q, want %q", name, got[name], want)
			}
		}
		c.send("stats\r\n")
		if all := c.take(1 << 20); strings.Contains(all, "queue_") || !strings.HasSuffix(all, "END\r\n") {
			t.Errorf("got %q, want no queues", all)
		}
		if age := c.stats("queues")["queue_work_age"]; age != "3" {
			t.Errorf("stats queues: got age %s, want 3: seconds, as in memcached's statistics", age)
		}
	})
}

// TestMemccapable runs libmemcached's check of a server's protocols. It asks for the version first, and then wants what
// memcached of that version answers: here 1.6's, whose protocol is spoken. What contradicts a queue fails:
//
//	delete, and in binary set, replace and their quiet forms    of what is stored: only a message that is reserved can be acked,
//	                                                            and a set never replaces what an earlier one stored
//	incr, decr                                                  a queue has no numbers
//	append, prepend                                             a message does not grow
func TestMemccapable(t *testing.T) {
	command := testmode.NeedProgram(t, "memccapable")
	for _, tt := range []struct{ protocol, flag, passes, fails string }{
		{
			"ascii", "-a",
			"version,quit,verbosity,set,set noreply,get,gets,mget,flush,flush noreply,add,add noreply,replace,replace noreply,cas,cas noreply,stat",
			"delete,delete noreply,incr,incr noreply,decr,decr noreply,append,append noreply,prepend,prepend noreply",
		},
		{
			"binary", "-b",
			"noop,quit,quitq,flush,flushq,add,addq,get,getq,getk,getkq,version,stat",
			"set,setq,replace,replaceq,delete,deleteq,incr,incrq,decr,decrq,append,appendq,prepend,prependq",
		},
	} {
		t.Run(tt.protocol, func(t *testing.T) {
			s := start(t, tcp, func(srv *memcache.Server, _ *storage.Options) {
				srv.Version, srv.AllowFlushAll = "1.6.18", true
			})
			host, port, err := net.SplitHostPort(s.ln.Addr().String())
			if err != nil {
				t.Fatal(err)
			}
			out, _ := exec.CommandContext(t.Context(), command, tt.flag, "-h", host, "-p", port).Output()
			passed := func(name string) bool {
				return regexp.MustCompile(tt.protocol + ` ` + name + ` +\[pass\]`).Match(out)
			}
			for name := range strings.SplitSeq(tt.passes, ",") {
				if !passed(name) {
					t.Errorf("%s does not pass", name)
				}
			}
			for name := range strings.SplitSeq(tt.fails, ",") {
				if passed(name) {
					t.Errorf("%s passes: it belongs to those that do", name)
				}
			}
			if t.Failed() {
				t.Logf("it printed\n%s", out)
			}
		})
	}
}
