//go:build e2e

package clients

import (
	"context"
	"encoding/json"
	"fmt"
	"net"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"qserver/e2e/support/harness"
)

// These tests enqueue jobCount jobs, of which one in failEvery throws at each attempt.
const (
	jobCount  = 800
	failEvery = 20
)

// TestBlogLoopLosesNoJob runs a worker that deletes a job after a success, and sends nothing after a failure.
func TestBlogLoopLosesNoJob(t *testing.T) {
	t.Parallel()
	php := harness.NeedPHP(t)
	// start uses the default flags, and an address that survives a restart.
	start := func(t *testing.T, args ...string) *harness.Process {
		s := &harness.Process{T: t, Program: []string{harness.Binary(t)}, Dir: t.TempDir(), Addr: harness.FreeAddress(t), Args: args}
		s.Start()
		return s
	}
	t.Run("undisturbed", func(t *testing.T) {
		t.Parallel()
		s := start(t)
		testBlogLoop(t, php, s, s, func() {})
	})
	t.Run("kill", func(t *testing.T) {
		t.Parallel()
		s := start(t)
		testBlogLoop(t, php, s, s, func() {
			enqueueAll(t, s, "other", 0, "x") // its fsync covers the acks, so the crash cannot undo a wrong one
			s.Kill()
			s.Start()
		})
	})
	t.Run("promotion", func(t *testing.T) {
		t.Parallel()
		master := start(t, "-sid", "1")
		slave := start(t, "-sid", "2", "-mhost", "127.0.0.1", "-mport", master.HTTPPort())
		testBlogLoop(t, php, master, slave, func() {
			enqueueAll(t, master, "other", 0, "x") // a slave that has this has all earlier records
			waitCounts(t, slave, "other", counts{ready: 1})
			master.Kill()
			harness.MustRun(t, "promote", "-force", "-admin", slave.HTTP)
		})
	})
}

// testBlogLoop runs a worker on first, and calls disrupt in the middle of a job. If last is another server, a second
// worker goes on there.
func testBlogLoop(t *testing.T, php string, first, last *harness.Process, disrupt func()) {
	var jobs []string
	for i := range jobCount {
		jobs = append(jobs, fmt.Sprint(i+1))
	}
	enqueueAll(t, first, "testkey", 0, jobs...)
	cmd := exec.Command(php, "testdata/blog_failing.php", first.Port(), jobs[jobCount/2])
	pause, err := cmd.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	worker := harness.Spawn(t, cmd)
	if printed, ok := worker.Line("paused"); !ok {
		t.Fatalf("the worker did not pause:\n%s", printed)
	}
	disrupt()
	pause.Close()

	workers := []*harness.Process{worker}
	if last != first {
		workers = append(workers, harness.Spawn(t, exec.Command(php, "testdata/blog_failing.php", last.Port())))
	}
	var done []string
	harness.Await(t, "every job that can succeed", func() error {
		var printed strings.Builder
		for _, w := range workers {
			printed.WriteString(w.Output())
		}

		done = slices.DeleteFunc(slices.Clone(jobs), func(job string) bool { return !strings.Contains(printed.String(), "done "+job+"\n") })
		if want := jobCount - jobCount/failEvery; len(done) != want {
			return fmt.Errorf("%d jobs completed, want %d", len(done), want)
		}
		return nil
	})
	for _, w := range workers {
		w.Kill()
	}

	if lost := lostJobs(t, last, "testkey", jobs, done); len(lost) > 0 {
		t.Errorf("lost the jobs %v", lost)
	}
	if dead := listMessages(t, last, "testkey", "dead"); len(dead) > 0 {
		t.Errorf("got the dead letters %+v, want none", dead)
	}
}

// sharedClients describe changes to the examples of docs/other-clients.md in which eight workers share a client.
var sharedClients = []struct {
	name    string
	work    string   // the first line of the function that runs a job
	wait    string   // a statement that connects to the port %s and waits until the connection closes
	imports []string // the changes that wait needs
}{
	{
		name:    "gomemcache",
		work:    "func work(to string) error {",
		wait:    `if c, err := net.Dial("tcp", "127.0.0.1:%s"); err != nil { panic(err) } else { c.Read([]byte{0}); c.Close() }`,
		imports: []string{`"log"`, `"log"; "net"`},
	},
	{
		name: "PooledClient", // of pymemcache
		work: "def work(to):",
		wait: `    __import__("socket").create_connection(("127.0.0.1", %s)).recv(1)`,
	},
	{
		name: "Dalli",
		work: "def work(to)",
		wait: `TCPSocket.open("127.0.0.1", %s, &:read)`,
	},
	{
		name: "memjs",
		work: "async function work(to) {",
		wait: `await new Promise((closed) => require('node:net').connect(%s, '127.0.0.1').on('close', closed));`,
	},
}

// TestSharedClients checks that the documented loops lose no job and raise no alarm.
func TestSharedClients(t *testing.T) {
	t.Parallel()
	var jobs []string
	for i := range jobCount {
		if i%failEvery == 0 {
			jobs = append(jobs, fmt.Sprint("nobody", i))
		} else {
			jobs = append(jobs, fmt.Sprintf("user%d@example.com", i))
		}
	}
	for _, c := range sharedClients {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			s := harness.StartProgram(t, harness.Binary(t), "-sync", "never")
			enqueueAll(t, s, "mail", 0, jobs...)
			wait := []string{c.work, c.work + "\n" + fmt.Sprintf(c.wait, startBarrier(t, 8))}
			done := runLoop(t, s, "docs/other-clients.md", c.name, slices.Concat(wait, c.imports)...)

			lost := lostJobs(t, s, "mail", jobs, done)
			const failing = jobCount / failEvery
			if want := jobCount - failing + 1; len(done) != want || len(lost) > 0 { // the example adds a job
				t.Errorf("completed %d jobs and lost %v, want %d and none", len(done), lost, want)
			}
			wantCounts(t, s, "mail", counts{delayed: failing})
			if got := unsafeAckSigns(t, s, "mail"); got != (ackSigns{}) {
				t.Errorf("got %+v, want no sign of unsafe acks", got)
			}
		})
	}
}

// TestSharedClientIsReported plays four threads that share a connection. One finds no job, and another fails its job.
func TestSharedClientIsReported(t *testing.T) {
	t.Parallel()
	s := harness.StartProgram(t, harness.Binary(t), "-sync", "never")
	jobs := []string{"a", "b", "c"}
	enqueueAll(t, s, "mail", 0, jobs...)

	shared := harness.MustDial(t, s.Addr)
	for _, job := range jobs {
		shared.WantTaken("mail", job)
	}
	for range 2 { // acks after misses show the threads
		shared.Do("get mail\r\n", "END")
		shared.Ask("delete mail\r\n") // the response depends on when the first round begins
	}

	// Nothing says which job has failed, so all return, and the client gets only the first.
	shared.WantSoon("mail", "a")
	wantCounts(t, s, "mail", counts{ready: 2, reserved: 1})
	harness.Await(t, "every sign of unsafe acks", func() error {
		if got := unsafeAckSigns(t, s, "mail"); got != (ackSigns{problem: true, logged: true, counted: true}) {
			return fmt.Errorf("signs for the queue mail: got %+v, want all true", got)
		}
		return nil
	})
}

// startBarrier returns a port that holds connections until n have arrived, and from then on closes them. Jobs that wait for it
// overlap however the workers are scheduled.
func startBarrier(t *testing.T, n int) string {
	t.Helper()
	l, err := net.Listen("tcp", harness.AnyPort)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	open, release := context.WithCancel(t.Context())
	go func() {
		defer release()
		defer l.Close()
		for arrived := 1; ; arrived++ {
			c, err := l.Accept()
			if err != nil {
				return
			}
			// If a worker never arrives, the others must fail instead of hanging.
			l.(*net.TCPListener).SetDeadline(time.Now().Add(harness.Timeout))
			context.AfterFunc(open, func() { c.Close() })
			if arrived == n {
				release()
			}
		}
	}()
	return harness.PortOf(l.Addr().String())
}

// lostJobs returns the jobs that are neither done nor on the server. The workers must have exited.
func lostJobs(t testing.TB, s *harness.Process, queue string, jobs, done []string) []string {
	t.Helper()
	released(s, queue)
	lost := slices.DeleteFunc(slices.Clone(jobs), func(job string) bool { return slices.Contains(done, job) })
	unfinished := len(lost)
	for _, m := range listMessages(t, s, queue, "delayed", "ready", "dead") {
		lost = slices.DeleteFunc(lost, func(job string) bool { return job == m.Body })
	}
	t.Logf("lost %d of %d unfinished jobs; the server has %+v", len(lost), unfinished, s.State(t, queue))
	return lost
}

// ackSigns are the ways in which a server reports unsafe acks.
type ackSigns struct{ problem, logged, counted bool }

func unsafeAckSigns(t *testing.T, s *harness.Process, queue string) ackSigns {
	t.Helper()
	type problem struct{ Kind, Queue string }
	var summary struct{ Problems []problem }
	if err := json.Unmarshal(s.Fetch(t, "/api/v1/summary"), &summary); err != nil {
		t.Fatal(err)
	}
	count := field(s.Talk(t, "stats\r\nquit\r\n"), "STAT total_unsafe_acks ")
	if count == "" {
		t.Fatalf("stats has no total_unsafe_acks; the problems are %v", summary.Problems)
	}
	return ackSigns{
		problem: slices.Contains(summary.Problems, problem{"unsafe_acks", queue}),
		logged:  strings.Contains(s.Output(), "ack or fail each job with id=RECEIPT"),
		counted: count != "0",
	}
}
