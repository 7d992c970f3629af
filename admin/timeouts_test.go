package admin_test

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"qserver/admin"
	"qserver/storage"
)

// pipes is a listener in memory, with timeouts by the clock of a synctest bubble.
type pipes struct{ conns chan net.Conn }

type localPipe struct{ net.Conn }

func (localPipe) RemoteAddr() net.Addr { return &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1), Port: 9} }

func (p pipes) Accept() (net.Conn, error) {
	if c, ok := <-p.conns; ok {
		return localPipe{c}, nil
	}
	return nil, net.ErrClosed
}

func (p pipes) Close() error   { close(p.conns); return nil }
func (p pipes) Addr() net.Addr { return localPipe{}.RemoteAddr() }

func (p pipes) dial(context.Context, string, string) (net.Conn, error) {
	here, there := net.Pipe()
	p.conns <- there
	return here, nil
}

// slowCount is a store that counts messages for a long time.
type slowCount struct {
	*storage.Store
	takes time.Duration
}

func (s slowCount) CountMessages(context.Context, []byte, storage.MessageState, storage.MessageFilter) (int64, error) {
	time.Sleep(s.takes)
	return 7, nil
}

// StartAction counts first.
func (s slowCount) StartAction(ctx context.Context, r storage.ActionRequest) (storage.Action, error) {
	time.Sleep(s.takes)
	return s.Store.StartAction(ctx, r)
}

// No timeout of the server ends a request that may take long, and those that take long hold up no others.
func TestLongRequests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		st, err := storage.Open(filepath.Join(t.TempDir(), "data"), storage.Options{MinFreeDisk: 1, SegmentBytes: 1 << 20})
		if err != nil {
			t.Fatal(err)
		}
		defer st.Close()
		s, port := &admin.Server{}, pipes{make(chan net.Conn)}
		s.Attach(slowCount{st, 3 * time.Minute})
		go s.Serve(port)
		defer s.Close()
		client := &http.Client{Transport: &http.Transport{DialContext: port.dial, DisableKeepAlives: true}}
		send := func(request, body, want string, most time.Duration) {
			method, path, _ := strings.Cut(request, " ")
			r, err := http.NewRequest(method, "http://localhost"+path, strings.NewReader(body))
			if err != nil {
				t.Fatal(err)
			}
			begun := time.Now()
			answer, err := client.Do(r)
			if err != nil {
				t.Errorf("%s: %v", request, err)
				return
			}
			defer answer.Body.Close()
			got, err := io.ReadAll(answer.Body)
			if took := time.Since(begun); err != nil || strings.TrimSpace(string(got)) != want || took > most {
				t.Errorf("%s: %s, %v after %v; want %s after at most %v", request, got, err, took, want, most)
			}
		}
		send("POST /api/v1/queues/mail/messages", `{"body": "x", "delay": "1h"}`, `{"ids":[1]}`, time.Second)
		send("POST /api/v1/queues/mail/take", `{"wait": "30s"}`, `{"messages":[]}`, 30*time.Second)
		counted := make(chan struct{})
		go func() {
			defer close(counted)
			send("GET /api/v1/queues/mail/count?filter=x", "", `{"count":7}`, 181*time.Second)
		}()
		time.Sleep(time.Second)
		send("GET /api/v1/queues/mail/messages", "", `{"messages":[],"searched":0}`, time.Second)
		<-counted
		send("POST /api/v1/queues/mail/actions", `{"do": "move", "state": "delayed", "to": "mail", "expect": 2}`, `{"error":"the messages have changed: 1 match now","count":1,"code":"selection_outdated","applied":"no"}`, 181*time.Second)
	})
}

// A server of a cluster that hands on a request gives its answer as much time as the leader does.
func TestLongAnswerOfLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leader := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			io.ReadAll(r.Body)
			io.ReadAll(r.Body) // as package http does to see whether more comes
			for range 3 {
				time.Sleep(50 * time.Second)
				if err := r.Context().Err(); err != nil {
					t.Errorf("the request ended before its answer: %v", err)
				}
				io.WriteString(w, "x")
				http.NewResponseController(w).Flush()
			}
		})
		s, port := &admin.Server{Cluster: &fakeCluster{leader}}, pipes{make(chan net.Conn)}
		go s.Serve(port)
		defer s.Close()
		client := &http.Client{Transport: &http.Transport{DialContext: port.dial, DisableKeepAlives: true}}
		answer, err := client.Post("http://localhost/api/v1/queues/mail/actions", "", strings.NewReader("{}"))
		if err != nil {
			t.Fatal(err)
		}
		defer answer.Body.Close()
		if got, err := io.ReadAll(answer.Body); string(got) != "xxx" || err != nil {
			t.Errorf("got %q, %v; want xxx", got, err)
		}
	})
}

// A client that takes a large message has the usual time to read it, also if it had to wait for clients that read none.
func TestTakeBehindSlowReaders(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		st, err := storage.Open(filepath.Join(t.TempDir(), "data"), storage.Options{MinFreeDisk: 1, SegmentBytes: 1 << 20})
		if err != nil {
			t.Fatal(err)
		}
		defer st.Close()
		s, port := &admin.Server{}, pipes{make(chan net.Conn)}
		s.Attach(st)
		go s.Serve(port)
		defer s.Close()
		as(t, s, "", "POST /api/v1/queues/mail/messages", `{"body": "`+strings.Repeat("x", 1<<20)+`"}`)
		for range 8 {
			conn, err := port.dial(t.Context(), "", "")
			if err != nil {
				t.Fatal(err)
			}
			defer conn.Close()
			io.WriteString(conn, "GET /api/v1/queues/mail/messages/1/body HTTP/1.1\r\nHost: localhost\r\n\r\n")
		}
		synctest.Wait()
		client := &http.Client{Transport: &http.Transport{DialContext: port.dial, DisableKeepAlives: true}}
		begun := time.Now()
		answer, err := client.Post("http://localhost/api/v1/queues/mail/take", "", nil)
		if err != nil {
			t.Fatalf("after %v: %v", time.Since(begun), err)
		}
		defer answer.Body.Close()
		if got, err := io.ReadAll(answer.Body); err != nil || len(got) < 2<<20 || time.Since(begun) < time.Minute {
			t.Errorf("got %d bytes, %v after %v; want the message after more than a minute", len(got), err, time.Since(begun))
		}
	})
}

// slowly yields its parts with pauses between them.
type slowly struct{ parts []string }

func (s *slowly) Read(p []byte) (int, error) {
	if len(s.parts) == 0 {
		return 0, io.EOF
	}
	time.Sleep(20 * time.Second)
	n := copy(p, s.parts[0])
	s.parts = s.parts[1:]
	return n, nil
}

// A stream of messages through a follower may take as long as one to the leader.
func TestLongBodyForLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leader := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			got, err := io.ReadAll(r.Body)
			fmt.Fprint(w, string(got), err)
		})
		s, port := &admin.Server{Cluster: &fakeCluster{leader}}, pipes{make(chan net.Conn)}
		go s.Serve(port)
		defer s.Close()
		client := &http.Client{Transport: &http.Transport{DialContext: port.dial, DisableKeepAlives: true}}
		answer, err := client.Post("http://localhost/api/v1/queues/mail/messages", "application/x-ndjson", &slowly{[]string{"a", "b", "c"}})
		if err != nil {
			t.Fatal(err)
		}
		defer answer.Body.Close()
		if got, err := io.ReadAll(answer.Body); string(got) != "abc<nil>" || err != nil {
			t.Errorf("the leader got %q, %v; want abc", got, err)
		}
	})
}
