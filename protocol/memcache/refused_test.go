package memcache_test

import (
	"fmt"
	"math/rand/v2"
	"runtime"
	"runtime/metrics"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"qserver/e2e/support/testmode"
	"qserver/protocol/memcache"
	"qserver/storage"
)

// TestRefusedBodiesAreNeverRun sends sets that are refused for a random reason and whose body is a command with a visible effect.
// Nothing of a body may run, nothing is answered but the refusal, and the stream stays in step.
func TestRefusedBodiesAreNeverRun(t *testing.T) {
	rounds := 400
	if testmode.Reduced() {
		rounds = 100
	}
	seed := testmode.Seed(t)
	rng := rand.New(rand.NewPCG(seed, 2))
	const limit = 4096
	for _, kind := range []transport{pipes, tcp} {
		run := func(t *testing.T, s *server) {
			c := s.dial()
			c.do("set victim 0 0 5\r\nhello\r\n", "STORED\r\n")
			var stream, want strings.Builder
			for range rounds {
				in, answer := refusedSet(rng, limit)
				if quiet := answer == ""; quiet && !strings.HasPrefix(in, "cas") { // an enqueue, which ends its connection
					producer := s.dial()
					producer.sendSplit(in, func() int { return 1 + rng.IntN(3000) })
					producer.send("quit\r\n")
					producer.wantEnd()
					continue
				}
				stream.WriteString(in)
				want.WriteString(answer)
				if rng.IntN(3) == 0 {
					stream.WriteString("version\r\n")
					want.WriteString(version)
				}
			}
			c.sendSplit(stream.String(), func() int { return 1 + rng.IntN(3000) })
			c.want(want.String())
			c.wantOpen()
			if got := s.queue("victim"); got.Ready != 1 || got.TotalItems != 1 {
				t.Errorf("victim: got %+v, want its one message", got)
			}
			if _, there := s.store.Queue([]byte("pwned")); there {
				t.Error("a refused body was run as a command")
			}
		}
		configure := func(s *memcache.Server, _ *storage.Options) { s.MaxItemSize, s.AllowFlushAll = limit, true }
		if kind == pipes {
			bubble(t, configure, run)
		} else {
			run(t, start(t, tcp, configure))
		}
	}
}

// refusedSet makes one, and the answer that it must have.
func refusedSet(rng *rand.Rand, limit int) (in, answer string) {
	pick := func(s ...string) string { return s[rng.IntN(len(s))] }
	effect := pick("flush_all\r\n", "set pwned 0 0 1\r\nx\r\n", "delete victim\r\n", "get victim\r\n", "quit\r\n", "version\r\n")
	body := pick("", "\r\n", "x\r\n", "\n") + strings.Repeat(effect, 1+rng.IntN(20))
	verb, key, flags, exptime, tail := pick("set", "add", "replace", "SET"), "q", "0", "0", ""
	const option = "CLIENT_ERROR unknown queue option (see -key-options): "
	switch answer = format; rng.IntN(11) {
	case 0:
		key = strings.Repeat("k", 251+rng.IntN(2000))
	case 1:
		key = pick("a\x00b", "a\tb", "a\x7f", "\x01", "/t=5")
	case 2:
		key, answer = pick("q/bogus", "q/t=5", "q/delay=x", "q/", "q/pri=4294967296", "q/id=3"), option
		switch {
		case key == "q/delay=x":
			answer = "CLIENT_ERROR invalid value for queue option delay: expected 0 to 315360000 seconds, or a duration such as 5m, up to 3650d\r\n"
		case key == "q/id=3" && (verb == "add" || verb == "replace"):
			answer += "id does not apply to this command\r\n"
		case key == "q/pri=4294967296":
			answer = "CLIENT_ERROR invalid value for queue option pri: expected a number from 0 to 4294967295\r\n"
		default:
			answer += map[string]string{"q/bogus": `"bogus" is not an option`, "q/": `"" is not an option`,
				"q/t=5": "t does not apply to this command", "q/id=3": "id needs fail"}[key] + "\r\n"
		}
	case 3:
		flags = pick("-1", "4294967296", "x", "1.5", "+1")
	case 4:
		exptime = pick("x", "1.5", "9223372036854775808", "+1", "--1")
	case 5:
		tail = pick(" norepl", " NOREPLY", " 0")
	case 6:
		tail, answer = pick(" noreply x", " a b", " noreply noreply noreply x"), "ERROR\r\n"
	case 7:
		verb, tail = "cas", pick("", " x", " -1", " 18446744073709551616")
	case 8:
		verb, answer = pick("append", "prepend"), "NOT_STORED\r\n"
	case 9:
		body, answer = strings.Repeat(effect, 1+limit/len(effect)), large
	case 10:
		verb, key, answer = "cas", "q/delay=5", option+"delay does not apply to this command\r\n"
		tail = " 1"
	}
	if rng.IntN(3) == 0 && !strings.Contains(tail, "noreply") {
		tail, answer = tail+" noreply", ""
		if verb == "cas" && tail == " noreply" {
			tail = " x noreply"
		}
	}
	return fmt.Sprintf("%s %s %s %s %d%s\r\n%s\r\n", verb, key, flags, exptime, len(body), tail, body), answer
}

func TestFirstByteIsBinary(t *testing.T) {
	const quiet = "\x80\x0d\x00\x01\x00\x00\x00\x00\x00\x00\x00\x01\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00q" // GETKQ q: nothing
	const noop = "\x80\x0a\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x07\x00\x00\x00\x00\x00\x00\x00\x00"
	const done = "\x81\x0a\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x07\x00\x00\x00\x00\x00\x00\x00\x00"
	for way, size := range splits(1) {
		bubble(t, nil, func(t *testing.T, s *server) {
			c := s.dial()
			c.sendSplit(quiet+noop, size)
			c.want(done)
			// Text is no longer understood: the frame that it pretends to be is out of step, and the connection closes.
			c.send("version\r\n" + repeat("x", 24))
			synctest.Wait()
			if got := c.take(100); strings.HasPrefix(got, "VERSION") {
				t.Errorf("%s: a binary connection took text: %q", way, got)
			}
			c.wantEnd()
		})
	}
}

func TestPipelineInSlices(t *testing.T) {
	const in = "set q 5 0 4\r\nA\r\nB\r\nget q\r\ndelete q\r\nfoo\r\nversion\r\n"
	const want = "STORED\r\nVALUE q 5 4\r\nA\r\nB\r\nEND\r\nDELETED\r\nERROR\r\n" + version
	s := start(t, tcp, nil)
	for _, pieces := range [][]string{strings.Split(in, ""), strings.SplitAfter(in, "\r"), strings.SplitAfter(in, "\n"), {in}} {
		c := s.dial()
		for _, piece := range pieces {
			c.send(piece)
		}
		c.want(want)
	}
}

func TestFlushAllAllowed(t *testing.T) {
	bubble(t, func(s *memcache.Server, _ *storage.Options) { s.AllowFlushAll = true }, func(t *testing.T, s *server) {
		const invalid = "CLIENT_ERROR invalid exptime argument\r\n"
		c := s.dial()
		c.do("set q 0 0 1\r\nx\r\n", "STORED\r\n")
		c.do("flush_all -1\r\nflush_all abc\r\nflush_all 60\r\n", repeat(invalid, 3))
		if got := s.queue("q").Items; got != 1 {
			t.Errorf("refused, and %d messages left, want 1", got)
		}
		c.do("flush_all\r\nget q\r\n", "OK\r\nEND\r\n")
	})
}

// heapBytes is what the process has allocated, dead or alive.
func heapBytes() uint64 {
	sample := []metrics.Sample{{Name: "/memory/classes/heap/objects:bytes"}}
	metrics.Read(sample)
	return sample[0].Value.Uint64()
}

// Gets of large bodies that nobody reads are not buffered, and others are served meanwhile. All comes once it is read.
func TestUnreadRepliesAreNotBuffered(t *testing.T) {
	const size, gets, bound = 500_000, 1000, 100 << 20
	s := start(t, tcp, nil)
	deaf, err := s.connect()
	if err != nil {
		t.Fatal(err)
	}
	defer deaf.Close()
	other := s.dial()
	other.do(fmt.Sprintf("set q 0 0 %d\r\n%s\r\n", size, repeat("x", size)), "STORED\r\n")
	runtime.GC()
	before := heapBytes()
	if _, err := deaf.Write([]byte(repeat("get q/peek\r\n", gets))); err != nil {
		t.Fatal(err)
	}
	var worst uint64
	watch := func() {
		runtime.GC() // how much garbage may pile up depends on the heap that earlier tests have left
		if now := heapBytes(); now > before {
			worst = max(worst, now-before)
		}
	}
	for begin := time.Now(); time.Since(begin) < 500*time.Millisecond; {
		other.wantOpen()
	}
	watch()
	deaf.SetReadDeadline(time.Now().Add(time.Minute))
	want := gets * (len(fmt.Sprintf("VALUE q/peek 0 %d\r\n\r\nEND\r\n", size)) + size)
	buf := make([]byte, 1<<20)
	for got := 0; got < want; {
		n, err := deaf.Read(buf)
		if got += n; err != nil {
			t.Fatalf("after %d of %d bytes: %v", got, want, err)
		}
		if got%(bound/2) < n {
			watch()
		}
	}
	t.Logf("%d MB of replies, at most %d MB allocated", want>>20, worst>>20)
	if worst > bound {
		t.Errorf("%d MB were allocated for %d MB of unread replies, want less than %d MB", worst>>20, want>>20, bound>>20)
	}
}

// With authentication, on a new connection each.
func TestCommandsBeforeTheLogin(t *testing.T) {
	const no, form = "CLIENT_ERROR unauthenticated\r\n", "CLIENT_ERROR bad authentication token format\r\n"
	for _, tt := range []struct {
		name, in, want string
		closed         bool
	}{
		{"version", "version\r\n", no, false},
		{"get", "get victim\r\n", no, false},
		{"delete and touch", "delete victim\r\ntouch victim 60\r\n", no + no, false},
		{"flush_all", "flush_all\r\n", no, false},
		{"quit", "quit\r\n", "", true},
		{"wrong password", "set x 0 0 9\r\nuser pasS\r\n", no, false},
		{"no space", "set x 0 0 8\r\nuserpass\r\n", form, false},
		{"right", "set x 0 0 9\r\nuser pass\r\nget victim/peek\r\n", "STORED\r\nVALUE victim/peek 0 1\r\nv\r\nEND\r\n", false},
		{"three wrong ones", repeat("set x 0 0 9\r\nuser pasS\r\n", 3), repeat(no, 3), true},
		{"over 1 KiB without a body", "set x 0 0 5000\r\n", no, true},
		{"over 1 KiB with noreply", "set x 0 0 5000 noreply\r\n", no, true},
		{"right with noreply", "set x 0 0 9 noreply\r\nuser pass\r\n", "STORED\r\n", false},
	} {
		t.Run(tt.name, func(t *testing.T) {
			known := newAccounts()
			bubble(t, func(s *memcache.Server, _ *storage.Options) { s.Accounts, s.AllowFlushAll = known, true }, func(t *testing.T, s *server) {
				s.dial().do(loginLine("user", "pass")+"set victim 0 0 1\r\nv\r\n", "STORED\r\nSTORED\r\n")
				c := s.dial()
				c.send(tt.in)
				sleep(4) // wrong passwords are answered slowly, and who has not logged in is out after five seconds
				c.want(tt.want)
				if tt.closed {
					c.wantEnd()
				} else {
					c.wantNothing()
				}
				if got := s.queue("victim"); got.Ready != 1 || got.TotalItems != 1 {
					t.Errorf("victim: got %+v, want its one message", got)
				}
			})
		})
	}
}
