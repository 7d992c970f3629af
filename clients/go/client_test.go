package qserver

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/url"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"qserver/cmd/qserver/servertest"
	"qserver/e2e/support/harness"
)

func TestJobLifecycle(t *testing.T) {
	c, ctx := connect(t, servertest.Start(t, "-allow-flush-all").Addr()+patient), t.Context()
	for _, queue := range []string{"jobs", "仕事,a", strings.Repeat("q", 250)} {
		m := Message{Queue: queue, Body: []byte("a\r\nEN\r\n\xff"), Trace: "t", Dedup: "d", TTL: 40 * 24 * time.Hour, Priority: new(uint32)}
		if len(queue) < 250 {
			m.Trace, m.Dedup = "t,delay=99", "d,delay=99"
		}
		put(t, c, Message{Queue: queue})
		id := put(t, c, m)
		if again := put(t, c, m); id == 0 || again != 0 {
			t.Errorf("got the IDs %d and %d, want 0 only for the duplicate", id, again)
		}
		wantError(t, c.Requeue(ctx, take(t, c, queue), 0), nil)
		first := take(t, c, queue)
		wantError(t, c.Extend(ctx, first, maxRelative), nil)
		wantError(t, c.Fail(ctx, first, strings.Repeat("仕", 30_000), QueueBackoff), nil)
		for _, err := range []error{c.Ack(ctx, first), c.Extend(ctx, first, time.Hour), c.Bury(ctx, first, ""), c.Requeue(ctx, first, 0)} {
			wantError(t, err, ErrLeaseLost)
		}
		got := take(t, c, "empty", queue)
		want := &Job{Body: m.Body, Queue: queue, ID: id, Receipt: got.Receipt, Attempt: 2, Trace: m.Trace,
			PreviousError: strings.Repeat("仕", 1365), EnqueuedAt: got.EnqueuedAt}
		if !reflect.DeepEqual(got, want) {
			t.Errorf("got %+v, want %+v", got, want)
		}
		wantError(t, c.Fail(ctx, take(t, c, queue), "later", time.Hour), nil)
		if job, err := c.Reserve(ctx, []string{queue}, 0, time.Hour); job != nil || err != nil {
			t.Errorf("got %+v, %v from an empty queue while holding a job", job, err)
		}
		wantError(t, c.Bury(ctx, got, "bad"), nil)
		put(t, c, Message{Queue: queue, Delay: time.Hour})
		wantCounts(t, c, queue, Counts{Delayed: 2, Dead: 1})
		if n, err := c.Purge(ctx, queue); n != 2 {
			t.Errorf("purged %d, %v; want 2", n, err)
		}
	}
	c.Close()
	_, err := c.Counts(ctx, "jobs")
	wantError(t, err, ErrClosed)
}

func TestInvalidMessageStopsTheWholeBulk(t *testing.T) {
	c := connect(t, servertest.Start(t).Addr()+patient)
	for _, m := range []Message{
		{}, {Queue: "a/pri=1"}, {Queue: "a b"}, {Queue: "a\n"}, {Queue: strings.Repeat("q", 251)}, {Queue: "q", TTL: -1},
		{Queue: "q", Trace: "a/fail"}, {Queue: "q", Dedup: "a\r\nmn"}, {Queue: "q", Dedup: strings.Repeat("d", 9000)},
		{Queue: "q", Dedup: strings.Repeat(",", 250)},
	} {
		_, err := c.EnqueueMany(t.Context(), []Message{{Queue: "q"}, m})
		wantError(t, err, ErrInvalid)
	}
	wantCounts(t, c, "q", Counts{})
}

func TestBulkErrorTellsWhatIsStored(t *testing.T) {
	c := connect(t, servertest.Start(t, "-max-item-size", "1KiB").Addr()+patient)
	messages := slices.Repeat([]Message{{Queue: "q"}}, chunkMessages+1)
	messages[7].Body = make([]byte, 2000)
	ids, err := c.EnqueueMany(t.Context(), messages)
	wantError(t, err, ErrTooLarge)
	bulk, _ := errors.AsType[*BulkError](err)
	for i, got := range bulk.Errors {
		if want := map[int]error{7: ErrTooLarge, chunkMessages: ErrNotSent}[i]; !errors.Is(got, want) || (ids[i] != 0) != (want == nil) {
			t.Fatalf("message %d: got ID %d and %v, want %v", i, ids[i], got, want)
		}
	}
	wantCounts(t, c, "q", Counts{Ready: chunkMessages - 1})
}

func TestLostResponses(t *testing.T) {
	addr, ctx := servertest.Start(t, "-allow-flush-all").Addr(), t.Context()
	c := connect(t, addr+patient)
	losing := func(prefix string, n int32) *Client { return connect(t, proxy(t, addr, lose(prefix, n))+patient) }

	ids, err := losing("HD", 1200).EnqueueMany(ctx, slices.Repeat([]Message{{Queue: "q"}}, 2100))
	wantError(t, err, nil)
	wantCounts(t, c, "q", Counts{Ready: 2100})

	job := take(t, losing("VA", 2), "empty", "q") // the job arrives, but not its details
	if job.ID != ids[0] || job.Queue != "q" {
		t.Errorf("got %+v, want message %d of q", job, ids[0])
	}
	wantError(t, losing("HD", 1).Ack(ctx, job), ErrUnknownOutcome)
	wantCounts(t, c, "q", Counts{Ready: 2099})

	_, err = losing("VA", 1).Purge(ctx, "q") // a second attempt would succeed
	wantError(t, err, ErrUnknownOutcome)
	_, err = connect(t, proxy(t, addr, lose("HD", 1))+"?retry=0&timeout=60").Enqueue(ctx, Message{Queue: "q"})
	wantError(t, err, ErrUnknownOutcome)
}

func TestConcurrentCallsFailOver(t *testing.T) {
	var hosts strings.Builder
	for _, response := range []string{"SERVER_ERROR no leader\r\n", "HTTP/1.1 400 Bad Request\r\n", "VA 99999999999999\r\n", ""} {
		hosts.WriteString(listen(t, func(c net.Conn) { io.WriteString(c, response) }) + ",")
	}
	c := connect(t, hosts.String()+servertest.Start(t).Addr()+patient)
	var calls sync.WaitGroup
	for range 20 {
		calls.Go(func() {
			if _, err := c.Enqueue(t.Context(), Message{Queue: "q"}); err != nil {
				t.Error(err)
			}
		})
	}
	calls.Wait()
	wantCounts(t, c, "q", Counts{Ready: 20})
}

func TestCancelInterruptsAStalledWrite(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	c := connect(t, listen(t, func(c net.Conn) {
		io.CopyN(io.Discard, c, int64(len("stats qserver\r\n")))
		io.WriteString(c, "END\r\n")
		io.CopyN(io.Discard, c, int64(len("version\r\n")))
		io.WriteString(c, "VERSION 2.0.0\r\n")
		c.Read(make([]byte, 1))
		cancel()
		<-t.Context().Done()
	})+"?timeout=86400")
	_, err := c.Enqueue(ctx, Message{Queue: "q", Body: make([]byte, 16<<20)})
	wantError(t, err, context.Canceled)
	wantError(t, err, ErrUnknownOutcome)
}

// reportVersion forwards to target, but replaces its response to the command version.
func reportVersion(t *testing.T, target, response string) string {
	return listen(t, func(client net.Conn) {
		server, err := net.Dial("tcp", target)
		if err != nil {
			return
		}
		go func() {
			defer server.Close()
			io.Copy(server, client)
		}()
		r := bufio.NewReader(server)
		for line, err := r.ReadString('\n'); err == nil; line, err = r.ReadString('\n') {
			if strings.HasPrefix(line, "VERSION ") {
				line = response + "\r\n"
			}
			io.WriteString(client, line)
		}
	})
}

func TestOldServerIsRefused(t *testing.T) {
	users := filepath.Join(t.TempDir(), "users")
	harness.WriteAccounts(t, users, "ann", "s3cret")
	for login, flags := range map[string][]string{"": nil, "ann:s3cret@": {"-auth-file", users}} {
		addr := servertest.Start(t, flags...).Addr()
		enqueue := func(response string) error {
			_, err := connect(t, login+reportVersion(t, addr, response)+patient).Enqueue(t.Context(), Message{Queue: "q"})
			return err
		}

		for response, release := range map[string]string{"VERSION 1.9.0+0123456789ab": "1.9", "VERSION 1.0.3": "1.0"} {
			want := "the server runs qserver " + release +
				", but this package needs 2.0 or later: upgrade the server first, as docs/upgrading.md describes"
			err := enqueue(response)
			if !errors.Is(err, ErrRefused) || errors.Is(err, ErrUnknownOutcome) || !strings.Contains(err.Error(), want) {
				t.Errorf("%s%s: got %v, want a certain refusal with %q", login, response, err, want)
			}
		}
		wantCounts(t, connect(t, login+addr+patient), "q", Counts{})

		for _, response := range []string{
			"VERSION 2.0.0", "VERSION 10.1.0", "VERSION devel", "ERROR", "SERVER_ERROR busy", "a proxy",
		} {
			if err := enqueue(response); err != nil {
				t.Errorf("%s%s: %v", login, response, err)
			}
		}
	}
}

func TestWrongServerIsAFailedHost(t *testing.T) {
	for refusal, want := range map[string]string{"END\r\nVERSION 1.8.0": "runs qserver 1.8", "ERROR": "not qserver"} {
		t.Run(want, func(t *testing.T) {
			var visits atomic.Int32
			wrong := listen(t, func(c net.Conn) {
				visits.Add(1)
				io.WriteString(c, refusal+"\r\n")
				io.Copy(io.Discard, c)
			})
			addr := servertest.Start(t).Addr()

			// As in a restart, the good host loses a response, and is down until the call has tried the other.
			for _, order := range []string{"%[1]s,%[2]s", "%[2]s,%[1]s"} {
				var downUntil atomic.Int32
				good := proxy(t, addr, func(string) bool { return visits.Load() >= downUntil.Load() })
				c := connect(t, fmt.Sprintf(order, good, wrong)+patient)
				put(t, c, Message{Queue: "q"})
				downUntil.Store(visits.Load() + 2)
				put(t, c, Message{Queue: "q"})
			}

			down := listen(t, func(net.Conn) {})
			for hosts, kind := range map[string]error{
				wrong: ErrRefused, wrong + "," + wrong: ErrRefused,
				wrong + "," + down: ErrUnavailable, down + "," + wrong: ErrUnavailable,
			} {
				_, err := connect(t, hosts+"?timeout=60&retry=0").Enqueue(t.Context(), Message{Queue: "q"})
				wantError(t, err, kind)
				text := err.Error()
				if errors.Is(err, ErrRefused) != (kind == ErrRefused) || !strings.Contains(text, wrong) || !strings.Contains(text, want) {
					t.Errorf("%s: got %v, want only %v, with %s and %q", hosts, err, kind, wrong, want)
				}
			}
		})
	}
}

func TestRefusedConnectionAfterALostResponse(t *testing.T) {
	for _, refusal := range []string{"END\r\nVERSION 1.8.0", "ERROR", "CLIENT_ERROR unauthenticated"} {
		var connections atomic.Int32
		c := connect(t, listen(t, func(c net.Conn) {
			if connections.Add(1) > 1 {
				io.WriteString(c, refusal+"\r\n")
				io.Copy(io.Discard, c)
				return
			}
			io.WriteString(c, "END\r\nVERSION 2.0.0\r\n")
			io.CopyN(io.Discard, c, int64(len("stats qserver\r\nversion\r\nms")))
			c.Close()
		})+patient)

		_, err := c.Enqueue(t.Context(), Message{Queue: "q"})
		wantError(t, err, ErrRefused)
		wantError(t, err, ErrUnknownOutcome)
	}
}

func TestPasswordIsNotEnqueuedOnAServerWithoutUsers(t *testing.T) {
	c := connect(t, "qserver://ann:s3cret@"+servertest.Start(t).Addr()+patient)
	wantCounts(t, c, "login", Counts{})
}

func TestAuthentication(t *testing.T) {
	dir := t.TempDir()
	users, socket := filepath.Join(dir, "users"), filepath.Join(dir, "s")
	harness.WriteAccounts(t, users, "ann", "top secret")
	ca, other := harness.NewAuthority(t, dir, "ca"), harness.NewAuthority(t, dir, "other")
	cert, key := ca.Issue(t, dir, "server", 1)
	s := servertest.Start(t, "-auth-file", users, "-tls-cert", cert, "-tls-key", key, "-tls-ca", ca.File, "-socket", socket)
	const ann = "ann:top%20secret@"
	identified := fmt.Sprintf("%s%s&cert=%s&key=%s&ca=", s.Addr(), patient, cert, key)
	for url, want := range map[string]error{
		ann + identified + ca.File:                  nil,
		ann + url.PathEscape(socket) + patient:      nil,
		identified + ca.File:                        ErrAuth,
		"ann:wrong@" + identified + ca.File:         ErrAuth,
		ann + identified + other.File:               ErrAuth,
		ann + s.Addr() + patient + "&ca=" + ca.File: ErrAuth,
		ann + s.Addr() + patient:                    ErrRefused,
	} {
		if _, err := connect(t, url).EnqueueMany(t.Context(), slices.Repeat([]Message{{Queue: "q"}}, 50)); !errors.Is(err, want) {
			t.Errorf("%s: got %v, want %v", url, err, want)
		}
	}
}

func TestRevokedPasswordIsReportedAfterAnIdleConnectionFails(t *testing.T) {
	dir := t.TempDir()
	var addresses []string
	for _, password := range []string{"old", "new"} {
		users := filepath.Join(dir, password)
		harness.WriteAccounts(t, users, "ann", password)
		addresses = append(addresses, servertest.Start(t, "-auth-file", users).Addr())
	}

	// The first connection reaches the server with the old password, and ends when that is revoked.
	revoked, revoke := context.WithCancel(t.Context())
	defer revoke()
	closed := make(chan struct{})
	address := listen(t, func(client net.Conn) {
		target := addresses[1]
		if revoked.Err() == nil {
			target = addresses[0]
			context.AfterFunc(revoked, func() {
				client.Close()
				close(closed)
			})
		}
		server := must(net.Dial("tcp", target))
		defer server.Close()
		go io.Copy(client, server)
		io.Copy(server, client)
	})
	c := connect(t, "qserver://ann:old@"+address+"?timeout=60&retry=0")
	wantCounts(t, c, "q", Counts{})

	revoke()
	<-closed
	_, err := c.Counts(t.Context(), "q")
	wantError(t, err, ErrAuth)
}

func TestRefusedLoginIsNamedWhileAnotherHostIsDown(t *testing.T) {
	t.Parallel()
	users := filepath.Join(t.TempDir(), "users")
	harness.WriteAccounts(t, users, "ann", "right")
	refusing := servertest.Start(t, "-auth-file", users).Addr()
	c := connect(t, "qserver://ann:wrong@"+harness.FreeAddress(t)+","+refusing+"?timeout=60")
	use := func(*conn) error { return nil }
	refusal := ErrAuth.Error()

	// A worker logs what onOutage receives. This call ends as soon as that includes the refusal.
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	c.onOutage = func(err error) {
		if locksOut(err) {
			cancel()
		}
	}
	if err := c.retry(ctx, use); err != context.Canceled {
		t.Errorf("a canceled call: got %v, want context.Canceled itself", err)
	}

	// The last round ends at its first failure, and the next call starts with the other host.
	for range 2 {
		err := c.retryFor(t.Context(), 50*time.Millisecond, use)
		wantError(t, err, ErrUnavailable)
		if strings.Count(err.Error(), refusal) != 1 {
			t.Errorf("got %v, want %q once", err, refusal)
		}
	}
}
