package client_test

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"net"
	"strconv"
	"strings"
	"testing"
	"time"

	"qserver/bench/client"
)

// An exchange is what a client is to send, and what it is answered.
type exchange struct{ sent, reply string }

// scripted returns a client whose server follows a script and answers in pieces of n bytes.
func scripted(t *testing.T, protocol string, n int, script ...exchange) client.Conn {
	t.Helper()
	ours, theirs := net.Pipe()
	done := make(chan struct{})
	go func() {
		defer close(done)
		defer theirs.Close()
		for _, e := range script {
			got := make([]byte, len(e.sent))
			if read, err := io.ReadFull(theirs, got); err != nil || string(got) != e.sent {
				t.Errorf("the server got %q (%v), want %q", got[:read], err, e.sent)
				return
			}
			for s := e.reply; s != ""; {
				piece := s[:min(n, len(s))]
				if _, err := io.WriteString(theirs, piece); err != nil {
					return
				}
				s = s[len(piece):]
			}
		}
	}()
	t.Cleanup(func() { ours.Close(); <-done })
	return client.New(protocol, ours)
}

var key = []byte("q")

func get(c client.Conn) (string, error) {
	body, flags, err := c.Get(key, 0)
	if body == nil {
		return "none", err
	}
	return fmt.Sprint(flags, " ", string(body)), err
}

func memcache(c client.Conn) *client.Memcache { return c.Protocol.(*client.Memcache) }

func TestMemcache(t *testing.T) {
	set := func(c client.Conn) (string, error) { return "", c.Set(key, 4, []byte("ab")) }
	remove := func(c client.Conn) (string, error) { ok, err := c.Delete(key); return fmt.Sprint(ok), err }
	version := func(c client.Conn) (string, error) { return memcache(c).Version() }
	large := strings.Repeat("x", 200_000)
	for _, tt := range []struct {
		name, sent, reply string
		do                func(c client.Conn) (string, error)
		want              string // "" also for an error
		fails             bool
	}{
		{"set", "set q 4 0 2\r\nab\r\n", "STORED\r\n", set, "", false},
		{"set refused", "set q 4 0 2\r\nab\r\n", "SERVER_ERROR out of memory\r\n", set, "", true},
		{"get", "get q\r\n", "VALUE q 4 5\r\na\r\nb\n\r\nEND\r\n", get, "4 a\r\nb\n", false},
		{"get an empty body", "get q\r\n", "VALUE q 0 0\r\n\r\nEND\r\n", get, "0 ", false},
		{"get large", "get q\r\n", "VALUE q 0 200000\r\n" + large + "\r\nEND\r\n", get, "0 " + large, false},
		{"get nothing", "get q\r\n", "END\r\n", get, "none", false},
		{"get an error", "get q\r\n", "ERROR\r\n", get, "", true},
		{"get without flags", "get q\r\n", "VALUE q\r\n", get, "", true},
		{"get a length too long", "get q\r\n", "VALUE q 0 99999999999\r\n", get, "", true},
		{"get a body too long", "get q\r\n", "VALUE q 0 2\r\nabc\r\nEND\r\n", get, "", true},
		{"get cut off", "get q\r\n", "VALUE q 0 20\r\nab", get, "", true},
		{"delete", "delete q\r\n", "DELETED\r\n", remove, "true", false},
		{"delete nothing", "delete q\r\n", "NOT_FOUND\r\n", remove, "false", false},
		{"delete an error", "delete q\r\n", "CLIENT_ERROR x\r\n", remove, "", true},
		{"version", "version\r\n", "VERSION 1.2.3\r\n", version, "1.2.3", false},
		{"version of nobody", "version\r\n", "ERROR\r\n", version, "", true},
	} {
		for _, pieces := range []int{7, 1 << 20} {
			t.Run(tt.name, func(t *testing.T) {
				got, err := tt.do(scripted(t, "queue", pieces, exchange{tt.sent, tt.reply}))
				if (err != nil) != tt.fails || err == nil && got != tt.want {
					t.Errorf("got %.60q, %v, want %.60q", got, err, tt.want)
				}
			})
		}
	}
	_, err := get(scripted(t, "queue", 100, exchange{"get q\r\n", "SERVER_ERROR no\r\n"}))
	if e, ok := errors.AsType[*client.ReplyError](err); !ok || e.Command != "get" || e.Reply != "SERVER_ERROR no" {
		t.Errorf("get answered by SERVER_ERROR no: got %v, want a ReplyError with that command and reply", err)
	}
}

// resp is a RESP array of bulk strings.
func resp(words ...string) string {
	b := fmt.Appendf(nil, "*%d\r\n", len(words))
	for _, w := range words {
		b = fmt.Appendf(b, "$%d\r\n%s\r\n", len(w), w)
	}
	return string(b)
}

// TestProtocols shows each protocol the same work: a message is stored, got and deleted; another is waited for in vain; two
// are taken in a pipeline, of which the oldest is deleted first.
func TestProtocols(t *testing.T) {
	move := resp("LMOVE", "q", "q:held", "RIGHT", "LEFT")
	stats := "---\ncurrent-jobs-urgent: 9\ncurrent-jobs-ready: 2\ncurrent-jobs-reserved: 1\n"
	for protocol, script := range map[string][]exchange{
		"queue": {
			{"set q 0 0 2\r\nab\r\n", "STORED\r\n"},
			{"get q\r\n", "VALUE q 0 2\r\nab\r\nEND\r\n"},
			{"delete q\r\n", "DELETED\r\n"},
			{"get q/t=1500\r\n", "END\r\n"},
			{"get q\r\nget q\r\n", "VALUE q 0 1\r\na\r\nEND\r\nVALUE q 0 1\r\nb\r\nEND\r\n"},
			{"delete q\r\ndelete q\r\ndelete q\r\n", "DELETED\r\nDELETED\r\nNOT_FOUND\r\n"},
			{"stats\r\n", "STAT curr_items 3\r\nEND\r\n"},
		},
		"kestrel": {
			{"set q 0 0 2\r\nab\r\n", "STORED\r\n"},
			{"get q/open\r\n", "VALUE q 0 2\r\nab\r\nEND\r\n"},
			{"get q/close\r\n", "END\r\n"},
			{"get q/t=1500/open\r\n", "END\r\n"},
			{"get q/open\r\nget q/open\r\n", "VALUE q 0 1\r\na\r\nEND\r\nVALUE q 0 1\r\nb\r\nEND\r\n"},
			{"get q/close\r\nget q/close\r\nget q/close\r\n", "END\r\nEND\r\nNOT_FOUND\r\n"},
			{"stats\r\n", "STAT uptime 1\r\nSTAT queue_q_items 1\r\nSTAT queue_p_items 2\r\nEND\r\n"},
		},
		"beanstalkd": {
			{"use q\r\nput 0 0 3600 2\r\nab\r\n", "USING q\r\nINSERTED 7\r\n"},
			{"watch q\r\nignore default\r\nreserve-with-timeout 0\r\n", "WATCHING 2\r\nWATCHING 1\r\nRESERVED 7 2\r\nab\r\n"},
			{"delete 7\r\n", "DELETED\r\n"},
			{"reserve-with-timeout 2\r\n", "TIMED_OUT\r\n"},
			{"reserve-with-timeout 0\r\nreserve-with-timeout 0\r\n", "RESERVED 8 1\r\na\r\nRESERVED 9 1\r\nb\r\n"},
			{"delete 8\r\ndelete 9\r\ndelete 0\r\n", "DELETED\r\nDELETED\r\nNOT_FOUND\r\n"},
			{"stats\r\n", fmt.Sprintf("OK %d\r\n%s\r\n", len(stats), stats)},
		},
		"redis": {
			{resp("LPUSH", "q", "ab"), ":1\r\n"},
			{move, "$2\r\nab\r\n"},
			{resp("LREM", "q:held", "-1", "ab"), ":1\r\n"},
			{resp("BLMOVE", "q", "q:held", "RIGHT", "LEFT", "1.500"), "*-1\r\n"},
			{move + move, "$1\r\na\r\n$1\r\nb\r\n"},
			{resp("LREM", "q:held", "-1", "a") + resp("LREM", "q:held", "-1", "b") + resp("LREM", "q:held", "-1", ""), ":1\r\n:1\r\n:0\r\n"},
			{resp("KEYS", "*"), "*2\r\n$1\r\nq\r\n$6\r\nq:held\r\n"},
			{resp("LLEN", "q") + resp("LLEN", "q:held"), ":2\r\n:1\r\n"},
		},
	} {
		t.Run(protocol, func(t *testing.T) {
			c := scripted(t, protocol, 100, script...)
			work(t, c)
			if n, err := c.Count(); n != 3 || err != nil {
				t.Errorf("got a count of %d (%v), want 3", n, err)
			}
		})
		refused := script[0]
		refused.reply = "-ERR DRAINING\r\n"
		if err := scripted(t, protocol, 100, refused).Set(key, 0, []byte("ab")); err == nil {
			t.Errorf("%s: an error of the server passes", protocol)
		}
	}
}

func work(t *testing.T, c client.Conn) {
	t.Helper()
	if err := c.Set(key, 0, []byte("ab")); err != nil {
		t.Fatalf("set: %v", err)
	}
	if got, err := get(c); got != "0 ab" || err != nil {
		t.Fatalf("get: %q, %v", got, err)
	}
	if ok, err := c.Delete(key); !ok || err != nil {
		t.Fatalf("delete: %t, %v", ok, err)
	}
	if body, _, err := c.Get(key, 1500*time.Millisecond); body != nil || err != nil {
		t.Fatalf("wait: %q, %v", body, err)
	}
	c.AppendGet(key, 0)
	c.AppendGet(key, 0)
	if c.Pending() == 0 {
		t.Error("a request was not collected")
	}
	if err := c.Flush(); err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{"a", "b"} {
		if body, _, err := c.ReadValue(); string(body) != want || err != nil {
			t.Fatalf("pipelined get: %q, %v, want %q", body, err, want)
		}
	}
	for range 3 {
		c.AppendDelete(key)
	}
	if err := c.Flush(); err != nil {
		t.Fatal(err)
	}
	for _, want := range []bool{true, true, false} {
		if ok, err := c.ReadDeleted(); ok != want || err != nil {
			t.Errorf("pipelined delete: %t, %v, want %t", ok, err, want)
		}
	}
}

func TestNext(t *testing.T) {
	c := scripted(t, "queue", 100, exchange{"get q/t=250/close/open\r\nget q/close/open\r\n", "VALUE q 0 1\r\na\r\nEND\r\nEND\r\n"})
	memcache(c).AppendNext(key, 250*time.Millisecond)
	memcache(c).AppendNext(key, 0)
	if err := c.Flush(); err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{"a", ""} {
		if body, _, err := c.ReadValue(); string(body) != want || err != nil {
			t.Errorf("got %q, %v, want %q", body, err, want)
		}
	}
}

func TestMeta(t *testing.T) {
	c := scripted(t, "queue", 100, exchange{"ms q 2 q F4\r\nab\r\nmn\r\n", "MN\r\n"},
		exchange{"mg q v f q\r\nmd q q\r\nmg q v f q\r\nmd q q\r\nmn\r\n", "VA 2 f4\r\nab\r\nMN\r\n"}, exchange{"mn\r\n", "NF\r\n"})
	m := memcache(c)
	m.AppendMetaSet(key, 4, []byte("ab"))
	if err := m.FlushMeta(); err != nil {
		t.Fatal(err)
	}
	if body, _, err := m.ReadValue(); body != nil || err != nil {
		t.Fatalf("got %q, %v", body, err)
	}
	m.AppendMetaTake(key)
	m.AppendMetaTake(key)
	if err := m.FlushMeta(); err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{"ab", ""} {
		if body, flags, err := m.ReadValue(); string(body) != want || err != nil || want != "" && flags != 4 {
			t.Fatalf("got %q, %d, %v, want %q", body, flags, err, want)
		}
	}
	if err := m.FlushMeta(); err != nil {
		t.Fatal(err)
	}
	if _, _, err := m.ReadValue(); err == nil {
		t.Error("an answer that says that a batch failed passes")
	}
}

func TestDial(t *testing.T) {
	for _, protocol := range append(client.Protocols(), "smtp") {
		if _, err := client.Dial(t.Context(), protocol, "127.0.0.1:1"); err == nil {
			t.Errorf("%s: a connection to nobody passes", protocol)
		}
	}
}

// fakeNATS is as much of a NATS server with JetStream as the client asks of one: one connection, one stream.
type fakeNATS struct {
	stream []string // bodies that were published and not acknowledged
	given  int      // of these, how many were fetched
}

func (f *fakeNATS) serve(conn net.Conn) {
	defer conn.Close()
	fmt.Fprint(conn, "INFO {\"server_id\":\"fake\"}\r\nPING\r\n")
	r := bufio.NewReader(conn)
	for {
		line, err := r.ReadString('\n')
		if err != nil {
			return
		}
		if words := strings.Fields(line); words[0] == "PUB" {
			n, _ := strconv.Atoi(words[3])
			body := make([]byte, n+2)
			if _, err := io.ReadFull(r, body); err != nil {
				return
			}
			ack, reply := f.request(words[1], string(body[:n]))
			if strings.HasPrefix(reply, "NATS/1.0") {
				fmt.Fprintf(conn, "HMSG %s 1 %d %[2]d\r\n%s\r\n", words[2], len(reply), reply)
			} else {
				fmt.Fprintf(conn, "MSG %s 1 %s %d\r\n%s\r\n", words[2], ack, len(reply), reply)
			}
		}
	}
}

// request answers what was sent to a subject. ack is the subject that acks a message.
func (f *fakeNATS) request(subject, body string) (ack, reply string) {
	switch {
	case strings.HasPrefix(subject, "$JS.API.STREAM.LIST"):
		return "", fmt.Sprintf(`{"total":1,"streams":[{"config":{"name":"q"},"state":{"messages":%d}}]}`, len(f.stream))
	case strings.HasPrefix(subject, "$JS.API.CONSUMER.MSG.NEXT.q.bench"):
		if f.given == len(f.stream) {
			return "", "NATS/1.0 404 No Messages\r\n\r\n"
		}
		f.given++
		return "$JS.ACK.q", f.stream[f.given-1]
	case strings.HasPrefix(subject, "$JS.API."):
		return "", `{"config":{}}`
	case subject == "$JS.ACK.q":
		f.stream, f.given = f.stream[1:], f.given-1
		return "", ""
	case subject != "q":
		return "", "NATS/1.0 503\r\n\r\n"
	}
	f.stream = append(f.stream, body)
	return "", `{"stream":"q","seq":1}`
}

func TestJetStream(t *testing.T) {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	go func() {
		if conn, err := ln.Accept(); err == nil {
			new(fakeNATS).serve(conn)
		}
	}()
	c, err := client.Dial(t.Context(), "jetstream", ln.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	if err := c.Protocol.(interface{ Prepare([]byte, int) error }).Prepare(key, 3); err != nil {
		t.Fatal(err)
	}
	if err := c.Set([]byte("other"), 0, nil); err == nil {
		t.Error("a message to no stream passes")
	}
	for _, body := range []string{"a", "b"} { // which work takes after its own
		if err := c.Set(key, 0, []byte(body)); err != nil {
			t.Fatal(err)
		}
	}
	if n, err := c.Count(); n != 2 || err != nil {
		t.Errorf("got a count of %d (%v), want 2", n, err)
	}
	c.AppendGet(key, 0)
	c.AppendGet(key, 0)
	c.AppendGet(key, 0)
	if err := c.Flush(); err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{"a", "b", ""} {
		if body, _, err := c.ReadValue(); string(body) != want || err != nil {
			t.Errorf("got %q, %v, want %q", body, err, want)
		}
	}
	for range 2 {
		if ok, err := c.Delete(key); !ok || err != nil {
			t.Errorf("delete: %t, %v", ok, err)
		}
	}
	if ok, err := c.Delete(key); ok || err != nil { // by a subject that nobody answers
		t.Errorf("delete of nothing: %t, %v", ok, err)
	}
}

// TestAllocations holds the promise that an operation allocates nothing, which else would be taken from the server.
func TestAllocations(t *testing.T) {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	go func() {
		conn, err := ln.Accept()
		if err != nil {
			return
		}
		defer conn.Close()
		replies := [][]byte{[]byte("STORED\r\n"), []byte("VALUE q 0 2\r\nab\r\nEND\r\n"), []byte("DELETED\r\n")}
		lines := []int{2, 1, 1} // of each request
		for r := bufio.NewReader(conn); ; {
			for i, reply := range replies {
				for range lines[i] {
					if _, err := r.ReadSlice('\n'); err != nil {
						return
					}
				}
				if _, err := conn.Write(reply); err != nil {
					return
				}
			}
		}
	}()
	c, err := client.Dial(t.Context(), "queue", ln.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	body := []byte("ab")
	allocations := testing.AllocsPerRun(200, func() {
		if err := c.Set(key, 0, body); err != nil {
			t.Error(err)
		}
		if got, _, err := c.Get(key, 0); err != nil || got == nil {
			t.Error(got, err)
		}
		if ok, err := c.Delete(key); err != nil || !ok {
			t.Error(ok, err)
		}
	})
	if allocations > 0 {
		t.Errorf("%v allocations for set, get and delete, want none", allocations)
	}
}
