//go:build unix

package qservertest

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	qserver "qserver/clients/go"
	"qserver/e2e/support/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }

func start(t *testing.T) *Server {
	t.Setenv("QSERVER_BIN", harness.Binary(t))
	return Start(t)
}

func (s *Server) put(t *testing.T, messages ...qserver.Message) {
	t.Helper()
	_, err := s.Client.EnqueueMany(context.Background(), messages)
	check(t, err)
}

func (s *Server) open(t *testing.T, queue, body string) string {
	t.Helper()
	batch, err := s.Client.OpenBatch(t.Context(), qserver.Batch{Queue: queue, Body: []byte(body)})
	check(t, err)
	return batch
}

// wantDrain checks a drain's count, and that its error, or "<nil>", matches a pattern.
func (s *Server) wantDrain(t *testing.T, queues string, handler qserver.Handler, want int, pattern string) {
	t.Helper()
	got, err := qserver.Worker{Client: s.Client, Queues: strings.Fields(queues), Handler: handler}.Drain(t.Context())
	if got != want || !regexp.MustCompile(pattern).MatchString(fmt.Sprint(err)) {
		t.Fatalf("draining %s: got %d, %v; want %d, %s", queues, got, err, want, pattern)
	}
}

func (s *Server) wantDue(t *testing.T, queue string, want int) {
	t.Helper()
	if got := s.MakeDue(t, queue); got != want {
		t.Fatalf("%s: %d jobs became due, want %d", queue, got, want)
	}
}

func wantBodies(t *testing.T, got []string, want ...string) {
	t.Helper()
	if !slices.Equal(got, want) {
		t.Fatalf("got the bodies %.20q, want %.20q", got, want)
	}
}

func returning(err error) qserver.Handler {
	return func(context.Context, *qserver.Job) error { return err }
}

func TestBodies(t *testing.T) {
	s, queue, large := start(t), "{é?&#+}", strings.Repeat("\xff", 70_000)
	wantBodies(t, s.Bodies(t, queue))
	s.wantDue(t, queue, 0)

	s.put(t, qserver.Message{Queue: queue, Body: []byte("later"), Delay: time.Hour})
	s.put(t, qserver.Message{Queue: queue, Body: []byte(large)})
	s.put(t, slices.Repeat([]qserver.Message{{Queue: queue, Group: "g"}}, 101)...) // more than a page
	all := append([]string{"later", large}, make([]string, 101)...)
	wantBodies(t, s.Bodies(t, queue), all...)
	wantBodies(t, s.Bodies(t, queue, Delayed), "later")

	s.wantDue(t, queue, 1)
	wantBodies(t, s.Bodies(t, queue, Ready), all...)
}

func TestJobs(t *testing.T) {
	s, due := start(t), time.Now().Add(time.Hour)
	s.put(t, qserver.Message{Queue: "q", Body: []byte("a"), Group: "ann/é", Key: "ship:7"}, qserver.Message{Queue: "q", At: due})

	jobs := s.Jobs(t, "q")
	if len(jobs) != 2 || jobs[0] != (Job{Body: "a", Group: "ann/é", Key: "ship:7"}) || jobs[1].Due.Sub(due).Abs() > time.Minute {
		t.Errorf("got %+v, want a job with its group and key, and one that is due at %v", jobs, due)
	}

	s.wantDue(t, "q", 1)
	if got := s.Jobs(t, "q")[1]; got != (Job{}) {
		t.Errorf("got %+v, want no due time for a ready job", got)
	}
}

func TestDrainAppliesMaxAttempts(t *testing.T) {
	s, kind := start(t), qserver.Kind[int]{Name: "k", Queue: "q", MaxAttempts: 2}
	router := qserver.Router(kind.Route(func(context.Context, *qserver.Job, int) error { return errors.New("bug") }))
	s.put(t, kind.Message(1))
	s.wantDrain(t, "q", router, 1, "^bug$")
	s.wantDue(t, "q", 1)
	s.wantDrain(t, "q", router, 1, "^bug$")
	wantBodies(t, s.Bodies(t, "q", Dead), `{"kind":"k","params":1}`)
}

func TestOutcomes(t *testing.T) {
	s := start(t)
	s.put(t, qserver.Message{Queue: "q", Body: []byte("a")}, qserver.Message{Queue: "q", Body: []byte("b")})
	s.wantDrain(t, "q", returning(qserver.ErrCannotWork), 1, qserver.ErrCannotWork.Error())
	s.wantDrain(t, "q", returning(errors.New("bug")), 1, "^bug$")
	s.wantDrain(t, "q", func(context.Context, *qserver.Job) error { panic("bug") }, 1, "^panic: bug")
	s.wantDrain(t, "q", returning(nil), 0, "<nil>")
	s.wantDue(t, "q", 2)

	s.wantDrain(t, "q", returning(qserver.RetryLater(time.Nanosecond)), 2, "<nil>")
	s.wantDue(t, "q", 2)

	s.wantDrain(t, "q", func(_ context.Context, job *qserver.Job) error {
		return fmt.Errorf("attempt %d: %w", job.Attempt, qserver.ErrPermanent)
	}, 1, "^attempt 2")
	s.wantDrain(t, "q", returning(nil), 1, "<nil>")
	wantBodies(t, s.Bodies(t, "q"))
	wantBodies(t, s.Bodies(t, "q", Dead), "a")
}

func TestUnknownKindFailsTheDrain(t *testing.T) {
	s := start(t)
	s.put(t, qserver.Kind[int]{Name: "newer", Queue: "q"}.Message(1))
	s.wantDrain(t, "q", qserver.Router(), 1, "^this worker has no handler for the kind newer$")
}

func TestDrainLimit(t *testing.T) {
	s := start(t)
	s.DrainLimit = 3
	s.put(t, qserver.Message{Queue: "q", Body: []byte("a")})
	s.wantDrain(t, "q", func(ctx context.Context, job *qserver.Job) error {
		_, err := s.Client.Enqueue(ctx, qserver.Message{Queue: "q", Body: append(job.Body, 'a')})
		return err
	}, 3, "after 3 jobs")
	wantBodies(t, s.Bodies(t, "q"), "aaaa")

	s.DrainLimit = 1
	s.wantDrain(t, "q", returning(nil), 1, "<nil>")
}

func TestCallbacks(t *testing.T) {
	s := start(t)
	s.open(t, "stages", "never closed")
	s.put(t, qserver.Message{Queue: "stages"})
	s.wantDrain(t, "stages members", func(ctx context.Context, job *qserver.Job) error {
		if job.Queue != "stages" || len(job.Body) == 20 {
			return nil
		}
		batch := s.open(t, "stages", string(job.Body)+"a")
		s.put(t, qserver.Message{Queue: "members", Batch: batch})
		return s.Client.CloseBatch(ctx, batch)
	}, 41, "<nil>")

	batch := s.open(t, "late", "closed after its member has run")
	s.put(t, qserver.Message{Queue: "late", Batch: batch})
	s.wantDrain(t, "late", returning(nil), 1, "<nil>")
	check(t, s.Client.CloseBatch(t.Context(), batch))
	s.wantDrain(t, "late", returning(nil), 1, "<nil>")

	batch = s.open(t, "self", "canceled by its member")
	s.put(t, qserver.Message{Queue: "self", Batch: batch})
	s.wantDrain(t, "self", func(ctx context.Context, job *qserver.Job) error {
		if job.Batch != batch || job.BatchResult != nil {
			return nil
		}
		return s.Client.CancelBatch(ctx, batch)
	}, 2, "<nil>")

	// Removing the members takes the server far longer than a request.
	batch = s.open(t, "canceled", "")
	s.put(t, slices.Repeat([]qserver.Message{{Queue: "removed", Batch: batch}}, 3000)...)
	check(t, s.Client.CancelBatch(t.Context(), batch))
	s.wantDrain(t, "canceled", returning(nil), 1, "<nil>")
}

func TestServerOutlastsLaterCleanups(t *testing.T) {
	var s *Server
	t.Run("test", func(t *testing.T) {
		s = start(t)
		t.Cleanup(func() {
			s.put(t, qserver.Message{Queue: "q", Body: []byte("a")})
			wantBodies(t, s.Bodies(t, "q"), "a")
		})
	})

	if _, err := os.Stat(filepath.Dir(s.Client.String())); err == nil {
		t.Error("the server's directory remains after the test")
	}
	if conn, err := net.Dial("tcp", s.Admin); err == nil {
		conn.Close()
		t.Error("the server runs after the test")
	}
}

func TestEnvironment(t *testing.T) {
	long := filepath.Join(t.TempDir(), strings.Repeat("x", 120))
	check(t, os.Mkdir(long, 0o700))
	harness.Binary(t) // builds it outside the next directory
	t.Setenv("TMPDIR", long)
	t.Setenv("QSERVER_MAX_ITEM_SIZE", "1KiB")
	s := start(t)

	t.Setenv("QSERVER_URL", s.URL)
	client, err := qserver.NewClient("")
	check(t, err)
	defer client.Close()
	_, err = client.Enqueue(t.Context(), qserver.Message{Queue: "q", Body: make([]byte, 2000)})
	check(t, err)

	// Under another path, the server stands in for the developer's own.
	other := strings.Replace(s.Client.String(), "/socket", "/./socket", 1)
	t.Setenv("QSERVER_URL", other)
	for _, url := range []string{"", other} {
		client, err := qserver.NewClient(url)
		check(t, err)
		if _, err := client.Purge(t.Context(), "q"); !errors.Is(err, qserver.ErrInvalid) {
			t.Errorf("a client of %q: got %v, want a refusal", url, err)
		}
	}

	s.Client, err = qserver.NewClient(socketURL(other))
	check(t, err)
	s.wantDrain(t, "q", returning(nil), 0, "needs a running server of qservertest")
	wantBodies(t, s.Bodies(t, "q"), string(make([]byte, 2000)))
}

func TestUnusableBinary(t *testing.T) {
	for script, want := range map[string]string{
		"exit 1":             "cannot run.*go install.*QSERVER_BIN",
		"echo qserver 1.9.0": `2\.0 or later.*1\.9\.0.*go install`,
		`[ "$1" = -version ] && exec echo qserver v2.0.0; echo no space >&2; exit 3`: "status 3\nno space",
	} {
		path := filepath.Join(t.TempDir(), "qserver")
		check(t, os.WriteFile(path, []byte("#!/bin/sh\n"+script), 0o700))
		t.Setenv("QSERVER_BIN", path)
		if _, _, err := startProcess(t); !regexp.MustCompile(want).MatchString(fmt.Sprint(err)) {
			t.Errorf("%s: got %v, want %s", script, err, want)
		}
	}
}

// TestKilledTest also checks the variables that the test's own child processes would inherit.
func TestKilledTest(t *testing.T) {
	if os.Getenv("KILLED_TEST") != "" {
		fmt.Println(Start(t).Client, os.ExpandEnv("$QSERVER_URL,$QSERVER_ADMIN,$QSERVER_TOKEN"))
		io.Copy(io.Discard, os.Stdin)
		return
	}

	test := command(t.Context(), os.Args[0], "-test.run=^TestKilledTest$")
	absent := filepath.Join(t.TempDir(), "absent")
	test.Env = append(test.Env, "KILLED_TEST=1", "QSERVER_BIN="+harness.Binary(t), "QSERVER_URL="+absent, "QSERVER_TOKEN=x")
	_, err := test.StdinPipe()
	check(t, err)
	output, err := test.StdoutPipe()
	check(t, err)
	check(t, test.Start())
	defer test.Wait()
	defer test.Process.Kill()

	var socket, variables string
	_, err = fmt.Fscanln(bufio.NewReader(output), &socket, &variables)
	check(t, err)
	if got, _ := url.PathUnescape(variables); got != "qserver:///dev/null?retry=0,127.0.0.1:0," {
		t.Errorf("got the variables %s, want dead ends", got)
	}

	conn, err := net.Dial("unix", socket)
	check(t, err)
	defer conn.Close()
	check(t, syscall.Kill(-test.Process.Pid, syscall.SIGKILL))
	conn.SetDeadline(time.Now().Add(waitLimit))
	if _, err := conn.Read(make([]byte, 1)); errors.Is(err, os.ErrDeadlineExceeded) {
		t.Fatal("the server outlasts its killed test")
	}
	check(t, poll("lose its directory", func() (bool, error) {
		_, err := os.Stat(filepath.Dir(socket))
		return err != nil, nil
	}))
}
