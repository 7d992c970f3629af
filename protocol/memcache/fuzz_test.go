package memcache_test

import (
	"bytes"
	"fmt"
	"io"
	"net"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"qserver/protocol/memcache"
	"qserver/storage"
)

// fuzzServer is one for a whole fuzzing process. The result chooses its transport from a fuzzed byte: pipes, or TLS on TCP.
func fuzzServer(f *testing.F) func(choice byte) *server {
	store, err := storage.Open(f.TempDir(), storage.Options{Sync: storage.SyncNever})
	if err != nil {
		f.Fatal(err)
	}
	srv := &memcache.Server{Store: store, Version: "1.2.3", MaxItemSize: 1 << 16, AllowFlushAll: true}
	ln := newPipeListener()
	port, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		f.Fatal(err)
	}
	config := newTLSConfig(f)

	var serving sync.WaitGroup
	serving.Go(func() { srv.Serve(ln) })
	serving.Go(func() { srv.ServeTLS(port, config) })
	f.Cleanup(func() {
		srv.Close()
		serving.Wait()
		store.Close()
	})

	return func(choice byte) *server {
		if choice%4 == 0 {
			return &server{Server: srv, store: store, kind: tcp, ln: port, tls: config}
		}
		return &server{Server: srv, store: store, kind: pipes, pipes: ln, ln: ln}
	}
}

// send dials, sends a stream in pieces of the given size and gathers what comes back. It fails if the server neither reads nor closes.
func send(t *testing.T, s *server, stream []byte, piece int) (net.Conn, <-chan string) {
	nc, err := s.connect()
	if err != nil {
		t.Fatal(err)
	}
	nc.SetDeadline(time.Now().Add(waitLimit))
	received := make(chan string, 1)
	go func() {
		var got bytes.Buffer
		io.Copy(&got, nc)
		received <- got.String()
	}()
	for len(stream) > 0 {
		n := min(piece, len(stream))
		if _, err := nc.Write(stream[:n]); err != nil {
			if err, ok := err.(net.Error); ok && err.Timeout() {
				t.Fatal("the server neither reads nor closes")
			}
			break
		}
		stream = stream[n:]
	}
	return nc, received
}

// feedTo sends a stream that may end inside a command or a body, and hangs up.
func feedTo(t *testing.T, s *server, stream []byte, piece int) {
	nc, received := send(t, s, stream, piece)
	nc.Close()
	<-received
}

// exchange sends a stream of whole commands, the last of which ends the connection, and returns all that came back.
func exchange(t *testing.T, s *server, stream []byte, piece int) string {
	nc, received := send(t, s, stream, piece)
	defer nc.Close()
	return <-received // the deadline ends it
}

// FuzzStream plays arbitrary bytes to a connection: no panic, no hang. Then it reads the same bytes as a script of commands, each
// followed by version: the replies must be in step.
func FuzzStream(f *testing.F) {
	for _, s := range []string{
		"set q 0 0 3\r\nabc\r\nget q\r\ndelete q\r\n", "get q/close/open q/peek\r\n", "set q/delay=1 0 0 3 noreply\r\nab", "\x80\x0b", "gat 5 q q\r\ntouch q 5\r\n",
		"cas q 0 0 1 5\r\nx\r\n", "flush_all\r\nstats\r\n", "GET / HTTP/1.1\r\n\r\n",
		"set q/lease=5/trace=T 0 0 3\r\nabc\r\nget q q/info\r\nset q/fail/bury 0 0 3\r\nabc\r\nincr q/kick 5\r\n",
		"add q/group=%41%/group_limit=ordered/key=k 0 0 1\r\na\r\nms q 1 MR Lkey=k,delay=1\r\nb\r\nget q/key=k/info\r\ndelete q/key=k\r\n",
		"add r/callback=b/idle=9 0 0 1\r\na\r\nms r 1 q Ljoin={r}:%62,retry\r\nb\r\nget r/callback=b/info\r\nmd r Lcallback=b,close\r\n",
		"set r/key=k 0 0 1\r\na\r\nget r\r\ndelete r/key=k/running\r\nset /join=: 0 0 1 noreply\r\na\r\n",
	} {
		f.Add([]byte(s), byte(3))
		f.Add([]byte(s), byte(4))
	}
	serverFor := fuzzServer(f)
	f.Fuzz(func(t *testing.T, data []byte, piece byte) {
		if len(data) > 1<<12 {
			return
		}
		s := serverFor(piece)
		before := s.Stats().Panics
		if wait := regexp.MustCompile(`(?i)/t=`); !wait.Match(data) {
			feedTo(t, s, data, int(piece)+1)
		}
		stream, replies := script(data)
		got := exchange(t, s, append(stream, "\r\nquit\r\n"...), int(piece)+1)
		if form := regexp.MustCompile("(?s)^(?:" + replies + ")ERROR\r\n$"); !form.MatchString(got) {
			t.Fatalf("sent %q\ngot  %q\nwant %s", stream, got, replies)
		}
		if n := s.Stats().Panics - before; n != 0 {
			t.Fatalf("%d panics for %q", n, data)
		}
	})
}

// script turns fuzzed bytes into commands, each followed by version, and a pattern that their replies match.
func script(data []byte) (stream []byte, replies string) {
	var b bytes.Buffer
	var want strings.Builder
	next := func() byte {
		if len(data) == 0 {
			return 0
		}
		c := data[0]
		data = data[1:]
		return c
	}
	word := func(n int) string {
		n = min(n, len(data))
		w := strings.Map(func(r rune) rune {
			if r == '\n' || r == '=' { // no second line, no wait
				return 'n'
			}
			return r
		}, string(data[:n]))
		data = data[n:]
		return "k" + strings.ToValidUTF8(w, "?")
	}
	const line = `[A-Z_]+[^\n]*\r\n`
	const values = `(?:VALUE .*?\r\n)?(?:END|CLIENT_ERROR [^\n]*|ERROR)\r\n`
	for len(data) > 0 && b.Len() < 1<<16 {
		switch op := next() % 8; op {
		case 0, 1, 2:
			verb := []string{"set", "add", "cas"}[op]
			key, n := word(int(next()%32)), int(next())
			body := append([]byte(nil), data[:min(n, len(data))]...)
			body = append(body, make([]byte, n-len(body))...)
			fmt.Fprintf(&b, "%s %s %d %d %d", verb, noBlanks(key), int8(next()), int8(next()), n)
			if verb == "cas" {
				b.WriteString(" 7")
			}
			fmt.Fprintf(&b, "\r\n%s\r\n", body)
			want.WriteString(line)
		case 3, 4:
			fmt.Fprintf(&b, "%s %s\r\n", []string{"get", "gets"}[op-3], noBlanks(word(int(next()%64))))
			want.WriteString(values)
		case 5:
			fmt.Fprintf(&b, "delete %s\r\n", noBlanks(word(int(next()%64))))
			want.WriteString(line)
		case 6:
			fmt.Fprintf(&b, "touch %s %d\r\n", noBlanks(word(int(next()%64))), int8(next()))
			want.WriteString(line)
		case 7:
			fmt.Fprintf(&b, "Xx%s\r\n", noBlanks(word(int(next()%64))))
			want.WriteString(`ERROR\r\n`)
		}
		b.WriteString("version\r\n")
		want.WriteString(`VERSION 1\.2\.3\r\n`)
	}
	return b.Bytes(), want.String()
}

func noBlanks(s string) string { return strings.ReplaceAll(s, " ", "_") }

// FuzzMetaStream reads bytes as a script of meta commands, each followed by mn: the replies must be in step.
func FuzzMetaStream(f *testing.F) {
	for _, s := range []string{
		"\x00\x01q\x03abc\x05k O1 ", "\x01\x01q\x08v c k O1 \x02\x01q\x08v q O1 T5", "\x03\x04q/id\x06C5 I T2", "\x04\x06q/kick\x04D1 v", "\x05\x01q\x00",
		"\x01\x04Zm9v\x07b k v O\x01\x00\x04Zm9v\x02hi\x05b k c",
	} {
		f.Add([]byte(s), byte(3))
		f.Add([]byte(s), byte(4))
	}
	serverFor := fuzzServer(f)
	f.Fuzz(func(t *testing.T, data []byte, piece byte) {
		if len(data) > 1<<12 {
			return
		}
		s := serverFor(piece)
		before := s.Stats().Panics
		stream, replies := metaScript(data)
		got := exchange(t, s, append(stream, "\r\nquit\r\n"...), int(piece)+1)
		if form := regexp.MustCompile("(?s)^(?:" + replies + ")ERROR\r\n$"); !form.MatchString(got) {
			t.Fatalf("sent %q\ngot  %q\nwant %s", stream, got, replies)
		}
		if n := s.Stats().Panics - before; n != 0 {
			t.Fatalf("%d panics for %q", n, data)
		}
	})
}

// metaScript turns fuzzed bytes into meta commands and a pattern that their replies match.
func metaScript(data []byte) (stream []byte, replies string) {
	var b bytes.Buffer
	var want strings.Builder
	take := func(n int) string {
		n = min(n, len(data))
		s := string(data[:n])
		data = data[n:]
		return s
	}
	next := func() int {
		if len(data) == 0 {
			return 0
		}
		return int(take(1)[0])
	}
	words := func(n int) string {
		return strings.Map(func(r rune) rune {
			if r == '\n' || r == '=' { // no second line, no wait
				return 'n'
			}
			return r
		}, strings.ToValidUTF8(take(n), "?"))
	}
	for len(data) > 0 && b.Len() < 1<<16 {
		op := next() % 6
		key := "k" + noBlanks(words(next()%32))
		switch op {
		case 0:
			body := take(next())
			fmt.Fprintf(&b, "ms %s %d %s\r\n%s\r\n", key, len(body), words(next()%32), body)
			want.WriteString(`(?:(?:HD|NS|EX|NF|CLIENT_ERROR)[^\n]*\r\n)?`)
		case 1, 2:
			fmt.Fprintf(&b, "mg %s %s%s\r\n", key, []string{"", "v "}[op-1], words(next()%32))
			want.WriteString(`(?:(?:HD|EN|CLIENT_ERROR)[^\n]*\r\n|VA [^\n]*\r\n.*?\r\n)?`)
		case 3:
			fmt.Fprintf(&b, "md %s %s\r\n", key, words(next()%32))
			want.WriteString(`(?:(?:HD|EX|NF|CLIENT_ERROR)[^\n]*\r\n)?`)
		case 4:
			fmt.Fprintf(&b, "ma %s %s\r\n", key, words(next()%32))
			want.WriteString(`(?:(?:HD|NF|CLIENT_ERROR)[^\n]*\r\n|VA [^\n]*\r\n\d+\r\n)?`)
		case 5:
			fmt.Fprintf(&b, "me %s %s\r\n", key, words(next()%8))
			want.WriteString(`(?:ME|EN|CLIENT_ERROR)[^\n]*\r\n`)
		}
		b.WriteString("mn\r\n")
		want.WriteString(`MN\r\n`)
	}
	return b.Bytes(), want.String()
}
