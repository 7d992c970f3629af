package qserver

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"net"
	"runtime"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"qserver/cmd/qserver/servertest"
)

func TestHandlerFailures(t *testing.T) {
	for want, handler := range map[string]Handler{
		"no paper":                       func(context.Context, *Job) error { return errors.New("no paper") },
		"panic: jam\ngoroutine":          func(context.Context, *Job) error { panic("jam") },
		"exit: ":                         func(context.Context, *Job) error { runtime.Goexit(); return nil },
		"timeout: the job exceeded 1m0s": func(ctx context.Context, _ *Job) error { <-ctx.Done(); return nil },
		"still running":                  func(context.Context, *Job) error { time.Sleep(time.Hour); return nil },
	} {
		synctest.Test(t, func(t *testing.T) {
			if got := handler.run(t.Context(), Job{}, time.Minute, nil); got == nil || !strings.Contains(got.Error(), want) {
				t.Errorf("got %v, want %q", got, want)
			}
			time.Sleep(time.Hour) // for the abandoned handler
		})
	}
}

func TestJobThatArrivesAfterTheStopIsRequeued(t *testing.T) {
	addr := servertest.Start(t).Addr()
	c := connect(t, addr+patient)
	put(t, c, Message{Queue: "q", Body: []byte("late")})
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	stopping := proxy(t, addr, func(line string) bool {
		if line == "late\r\n" {
			stop()
		}
		return true
	})
	w := Worker{Client: connect(t, stopping+patient), Queues: []string{"q"}, Lease: time.Hour, Handler: func(context.Context, *Job) error { return nil }}
	wantError(t, w.Run(ctx), nil)
	wantCounts(t, c, "q", Counts{Ready: 1})
	if job := take(t, c, "q"); job.Attempt != 1 {
		t.Errorf("got attempt %d, want 1", job.Attempt)
	}
}

// logOfOneJob stops a worker as its only job starts, and returns its log after the start line.
func logOfOneJob(t *testing.T, c *Client, lease time.Duration, handler Handler) string {
	put(t, c, Message{Queue: "q", Key: "k"})
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	var log strings.Builder
	w := Worker{Client: c, Queues: []string{"q"}, Lease: lease, Logger: slog.New(slog.NewTextHandler(&log, nil))}
	w.Handler = func(ctx context.Context, job *Job) error {
		stop()
		return handler(ctx, job)
	}
	wantError(t, w.Run(ctx), nil)
	_, rest, _ := strings.Cut(log.String(), "\n")
	return rest
}

func TestStartLineNamesThePrefix(t *testing.T) {
	for query, want := range map[string]string{"": "concurrency=1\n", "?prefix=app:": "concurrency=1 prefix=app:\n"} {
		c, err := NewClient("ann:secret@%2Fno-socket" + query)
		wantError(t, err, nil)
		ctx, stop := context.WithCancel(t.Context())
		stop()

		var log strings.Builder
		w := Worker{Client: c, Queues: []string{"a", "b"}, Logger: slog.New(slog.NewTextHandler(&log, nil))}
		w.Handler = func(context.Context, *Job) error { return nil }
		wantError(t, w.Run(ctx), nil)
		if want = "server=/no-socket queues=a,b " + want; !strings.HasSuffix(log.String(), want) {
			t.Errorf("got %q, want it to end in %q", log.String(), want)
		}
	}
}

func TestRetryDelay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		later := RetryLater(time.Hour)
		slow := Handler(func(ctx context.Context, _ *Job) error { <-ctx.Done(); return later })
		for _, tt := range []struct {
			name    string
			failure error
			want    time.Duration
		}{
			{"wrapped", fmt.Errorf("busy: %w", later), time.Hour},
			{"also permanent", errors.Join(later, ErrPermanent), 0},
			{"also unable to work", errors.Join(later, ErrCannotWork), 0},
			{"after the timeout", slow.run(t.Context(), Job{}, time.Minute, nil), 0},
			{"negative", RetryLater(-time.Second), 0},
			{"nil pointer", (*fs.PathError)(nil), 0},
		} {
			if got := RetryDelay(tt.failure); got != tt.want {
				t.Errorf("%s: got %v, want %v", tt.name, got, tt.want)
			}
		}
	})
}

func TestCancelRunningStopsTheHandler(t *testing.T) {
	c := connect(t, servertest.Start(t).Addr()+patient)
	var cause error
	log := logOfOneJob(t, c, time.Second, func(ctx context.Context, job *Job) error {
		if !must(c.CancelRunning(t.Context(), job.Queue, job.Key)) {
			t.Error("CancelRunning found no job")
			return nil
		}
		<-ctx.Done()
		cause = context.Cause(ctx)
		return ctx.Err()
	})

	wantError(t, cause, ErrLeaseLost)
	wantCounts(t, c, "q", Counts{})
	if !strings.Contains(log, `INFO msg="job canceled" queue=q`) || strings.Contains(log, "error=context") {
		t.Errorf("got the log %q, want a cancellation and no error", log)
	}
}

// The worker has not extended the lease yet, so it learns of the loss only when it reports the outcome.
func TestOnlyCanceledJobEndsQuietly(t *testing.T) {
	c := connect(t, servertest.Start(t).Addr()+patient)
	for _, tt := range []struct {
		canceled bool
		result   error
		want     []string
	}{
		{true, nil, []string{`INFO msg="job canceled"`}},
		{true, errors.New("jam"), []string{`INFO msg="job canceled"`}},
		{true, RetryLater(time.Hour), []string{`INFO msg="job canceled"`}},
		{false, nil, []string{"may run again"}},
		{false, errors.New("jam"), []string{"error=jam", "may run again"}},
	} {
		log := logOfOneJob(t, c, time.Hour, func(ctx context.Context, job *Job) error {
			if tt.canceled {
				must(c.CancelRunning(ctx, job.Queue, job.Key))
			} else {
				wantError(t, c.Ack(ctx, job), nil)
			}
			return tt.result
		})

		if !slices.EqualFunc(slices.Collect(strings.Lines(log)), tt.want, strings.Contains) {
			t.Errorf("%+v: got the log %q", tt, log)
		}
	}
}

// logWriter calls a function with each line of a log.
type logWriter func(line string)

func (w logWriter) Write(line []byte) (int, error) {
	w(string(line))
	return len(line), nil
}

func TestFailureIsLoggedWhileTheServerHangs(t *testing.T) {
	logged, release := context.WithTimeout(t.Context(), 20*time.Second)
	defer release()
	var hung atomic.Bool
	c := connect(t, proxy(t, servertest.Start(t).Addr(), func(string) bool {
		if hung.Load() {
			<-logged.Done()
		}
		return true
	})+patient)
	put(t, c, Message{Queue: "q"})

	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	log := logWriter(func(line string) {
		if strings.Contains(line, "error=jam") {
			release()
		}
	})
	w := Worker{Client: c, Queues: []string{"q"}, Lease: time.Hour, Logger: slog.New(slog.NewTextHandler(log, nil))}
	w.Handler = func(context.Context, *Job) error {
		stop()
		hung.Store(true)
		return errors.New("jam")
	}

	wantError(t, w.Run(ctx), nil)
	wantError(t, logged.Err(), context.Canceled)
}

func TestStoppedWorkerGivesUpOnAnUnreachableServer(t *testing.T) {
	var down atomic.Bool
	addr := proxy(t, servertest.Start(t).Addr(), func(string) bool { return !down.Load() })
	log := logOfOneJob(t, connect(t, addr+patient), time.Second, func(context.Context, *Job) error {
		down.Store(true)
		return errors.New("jam")
	})

	if strings.Count(log, "error=jam") != 1 || !strings.Contains(log, `may run again" queue=q id=1`) {
		t.Errorf("got the log %q, want the failure once, and that the job may run again", log)
	}
}

// The URL's timeout exceeds the lease, so waiting for it would repeat the job.
func TestWorkerLeavesASilentHostWithinTheLease(t *testing.T) {
	for _, request := range []string{"extension", "ack"} {
		t.Run(request, func(t *testing.T) {
			t.Parallel()
			addr := servertest.Start(t).Addr()
			put(t, connect(t, addr+patient), Message{Queue: "q"})
			var started atomic.Bool
			silent := proxy(t, addr, func(string) bool {
				if started.Load() {
					<-t.Context().Done()
				}
				return true
			})
			ctx, stop := context.WithTimeout(t.Context(), time.Minute)
			defer stop()
			next := proxy(t, addr, func(string) bool {
				if !started.Load() {
					return false
				}
				stop()
				return true
			})
			w := Worker{Client: connect(t, silent+","+next+"?timeout=600"), Queues: []string{"q"}, Lease: 3 * time.Second}
			w.Client.config.quickTimeout = quickDialTimeout
			w.Handler = func(context.Context, *Job) error {
				if started.Store(true); request == "extension" {
					<-ctx.Done()
				}
				return nil
			}
			wantError(t, w.Run(ctx), nil)
			wantError(t, ctx.Err(), context.Canceled)
		})
	}
}

func TestJobThatEndsDuringAnExtensionKeepsTheConnection(t *testing.T) {
	t.Parallel()
	addr := servertest.Start(t).Addr()
	put(t, connect(t, addr+patient), Message{Queue: "q"})
	running, finish := context.WithTimeout(t.Context(), time.Minute)
	defer finish()
	c := connect(t, proxy(t, addr, func(line string) bool {
		if strings.HasPrefix(line, "HD") {
			finish()
		}
		return true
	})+patient)
	w, job, start := Worker{Client: c, Lease: time.Second, Logger: slog.Default()}, take(t, c, "q"), time.Now()
	w.keepLease(running, job, func(cause error) { t.Errorf("the job was stopped: %v", cause) })
	if len(c.pool.idle) == 0 && time.Since(start) < time.Second { // any later, the extension may have timed out
		t.Error("the connection was closed")
	}
}

func TestLockoutIsLogged(t *testing.T) {
	addr := listen(t, func(c net.Conn) {
		io.WriteString(c, "CLIENT_ERROR unauthenticated\r\n")
		io.Copy(io.Discard, c)
	})
	var log strings.Builder
	w := Worker{Client: connect(t, addr+patient), Queues: []string{"q"}, Logger: slog.New(slog.NewTextHandler(&log, nil))}
	w.Handler = func(context.Context, *Job) error { return nil }
	wantError(t, w.Run(t.Context()), ErrAuth)
	if !strings.Contains(log.String(), ErrAuth.Error()) {
		t.Errorf("got the log %q, want the error", log.String())
	}
}

func TestInvalidWorker(t *testing.T) {
	c := connect(t, servertest.Start(t).Addr()+patient)
	for i, spoil := range []func(*Worker){
		func(w *Worker) { w.Client = nil },
		func(w *Worker) { w.Queues = nil },
		func(w *Worker) { w.Queues = []string{"q", "a/b"} },
		func(w *Worker) { w.Lease = maxRelative + 1 },
		func(w *Worker) { w.Concurrency = -1 },
		func(w *Worker) { w.Name = strings.Repeat("n", 201) },
	} {
		w := Worker{Client: c, Queues: []string{"q"}, Concurrency: 3, Handler: func(context.Context, *Job) error { return nil }}
		spoil(&w)
		if err := w.Run(t.Context()); !errors.Is(err, ErrInvalid) && !errors.Is(err, ErrRefused) {
			t.Errorf("case %d: got %v, want it rejected", i, err)
		}
	}
}

func TestHandlerErrorMayBeNilPointer(t *testing.T) {
	if wraps((*fs.PathError)(nil), ErrPermanent) {
		t.Error("a nil pointer counts as a permanent failure")
	}
}

// refuseFirstAck starts a proxy that answers the first ack with a refusal. The server gets a no-op instead.
func refuseFirstAck(t *testing.T, target, refusal string) string {
	var refused atomic.Bool
	return listen(t, func(client net.Conn) {
		server, err := net.Dial("tcp", target)
		if err != nil {
			return
		}

		go func() {
			defer server.Close()
			for requests := bufio.NewScanner(client); requests.Scan(); {
				line := requests.Text()
				if strings.HasPrefix(line, "md ") && !refused.Swap(true) {
					line = "mn"
				}
				fmt.Fprint(server, line, "\r\n")
			}
		}()
		for responses := bufio.NewScanner(server); responses.Scan(); {
			line := responses.Text()
			if line == "MN" {
				line = refusal
			}
			fmt.Fprint(client, line, "\r\n")
		}
	})
}

func TestJobBehindAForbiddenAckIsRequeued(t *testing.T) {
	addr := servertest.Start(t).Addr()
	c := connect(t, addr+patient)
	put(t, c, Message{Queue: "q"})
	put(t, c, Message{Queue: "q"})

	w := Worker{
		Client:  connect(t, refuseFirstAck(t, addr, "CLIENT_ERROR the user lacks the right")+patient),
		Queues:  []string{"q"},
		Lease:   time.Hour,
		Handler: func(context.Context, *Job) error { return nil },
	}
	wantError(t, w.Run(t.Context()), ErrPermission)

	wantCounts(t, c, "q", Counts{Ready: 1, Reserved: 1})
	if job := take(t, c, "q"); job.Attempt != 1 {
		t.Errorf("the job behind the ack has attempt %d, want 1", job.Attempt)
	}
}
