//go:build e2e

package clients

import (
	"bytes"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"qserver/e2e/support/harness"
	"qserver/internal/apitypes"
)

// worker is a worker of scripts/clients: a program that works on the queue "jobs" with the handler of testdata. A job is
// three words: a name, which the handler logs when it begins, what to do, and with what:
//
//	NAME now -       nothing
//	NAME wait FILE   end when FILE is there
//	NAME fail N      fail N times
type worker struct {
	cmd    *exec.Cmd
	ended  chan struct{}
	output bytes.Buffer // to be read after ended
	log    string       // where the handler writes the names of the jobs
}

// startWorker starts a worker with these environment variables, and kills it at the test's end unless it has ended.
func startWorker(t *testing.T, s *harness.Process, log string, command []string, variables ...string) *worker {
	t.Helper()
	w := &worker{cmd: exec.Command(command[0], command[1:]...), ended: make(chan struct{}), log: log}
	w.cmd.Env = append(harness.Environ(), "SERVER="+s.Addr, "LEASE=30", "BACKOFF=1", "LOG="+log)
	w.cmd.Env = append(w.cmd.Env, variables...)
	w.cmd.Stdout, w.cmd.Stderr = &w.output, &w.output
	w.cmd.WaitDelay = time.Second // a killed worker's children may still have its output open
	if err := w.cmd.Start(); err != nil {
		t.Fatal(err)
	}
	go func() {
		defer close(w.ended)
		w.cmd.Wait()
	}()
	t.Cleanup(func() {
		w.cmd.Process.Kill()
		<-w.ended
		if t.Failed() {
			t.Logf("the worker printed\n%s", w.output.String())
		}
	})
	return w
}

// wantEnd waits for the worker's end, which must be in order.
func (w *worker) wantEnd(t *testing.T) {
	t.Helper()
	select {
	case <-w.ended:
		if code := w.cmd.ProcessState.ExitCode(); code != 0 {
			t.Errorf("the worker ended with exit code %d, want 0", code)
		}
	case <-time.After(clientTimeout):
		t.Fatal("the worker did not stop")
	}
}

// waitLines waits until the handler has logged at least n jobs, and returns them.
func (w *worker) waitLines(t *testing.T, n int) (got []string) {
	t.Helper()
	harness.Eventually(t, fmt.Sprintf("run %d of a job", n), func() bool {
		text, _ := os.ReadFile(w.log)
		got = strings.FieldsFunc(string(text), func(r rune) bool { return r == '\n' })
		return len(got) >= n
	})
	return got
}

// wantLines waits until the handler has logged so many jobs, and compares them.
func (w *worker) wantLines(t *testing.T, want ...string) {
	t.Helper()
	if got := w.waitLines(t, len(want)); !slices.Equal(got, want) {
		t.Errorf("it ran %v, want %v", got, want)
	}
}

// TestWorkers checks the commands, variables and handlers of scripts/clients. e2e/workers tests the packages behind them.
func TestWorkers(t *testing.T) {
	t.Parallel()
	program := harness.Binary(t)
	const scripts, handlers = "../../scripts/clients/", "testdata/"
	for _, tt := range []struct {
		name    string
		command func(t *testing.T) []string
	}{
		{"PHP", func(t *testing.T) []string {
			return []string{harness.NeedPHP(t), scripts + "worker.php", "jobs", handlers + "handler.php"}
		}},
		{"Ruby", func(t *testing.T) []string {
			return []string{harness.Need(t, "ruby", "-e", "", "ruby"), scripts + "worker.rb", "jobs", handlers + "handler.rb"}
		}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			t.Parallel()
			command := tt.command(t)
			t.Run("jobs", func(t *testing.T) {
				t.Parallel()
				testWorkerJobs(t, program, command)
			})
			t.Run("a job that always fails", func(t *testing.T) {
				t.Parallel()
				testWorkerPoison(t, harness.StartProgram(t, program), command)
			})
			t.Run("LEASE=0 and a list of queues", func(t *testing.T) {
				t.Parallel()
				s := harness.StartProgram(t, program)
				s.EnqueueJob(t, "first now -")
				list := slices.Clone(command)
				list[slices.Index(list, "jobs")] = "urgent/or=jobs"
				startWorker(t, s, filepath.Join(t.TempDir(), "log"), list, "LEASE=0").wantLines(t, "first")
				waitCounts(t, s, "jobs", counts{})
			})
			t.Run("LEASE, login and TLS", func(t *testing.T) {
				t.Parallel()
				testWorkerLogin(t, "jobs", command, func(s *loginServer, name, file string) { s.enqueue(t, name+" wait "+file) })
			})
			if tt.name == "PHP" {
				testWorkerInProcess(t, command)
			}
		})
	}
}

// testWorkerJobs has jobs done one after the other, and one that fails twice; then SIGTERM while the worker waits for more.
func testWorkerJobs(t *testing.T, program string, command []string) {
	s := harness.StartProgram(t, program)
	var want []string
	for i := range 20 {
		want = append(want, fmt.Sprint("job", i))
		s.EnqueueJob(t, want[i]+" now -")
	}
	w := startWorker(t, s, filepath.Join(t.TempDir(), "log"), command)
	w.wantLines(t, want...)
	waitCounts(t, s, "jobs", counts{})

	w.wantBackoff(t, s, "jobs", "bad fail 2")
	want = append(want, "bad", "bad", "bad")
	w.wantLines(t, want...)

	harness.Eventually(t, "the next get", func() bool { return s.State(t, "jobs").Waiters == 1 })
	w.cmd.Process.Signal(syscall.SIGTERM)
	w.wantEnd(t)
	harness.Eventually(t, "the end of the get", func() bool { return s.State(t, "jobs").Waiters == 0 })
	s.EnqueueJob(t, "later fail 1")
	wantCounts(t, s, "jobs", counts{ready: 1}) // nobody waits for it any more
	w.wantLines(t, want...)
	if out := w.output.String(); !strings.Contains(out, "run 2 of bad") {
		t.Errorf("it does not say why the job failed, but %q", out)
	}

	startWorker(t, s, w.log, command, "BACKOFF=3600")
	waitCounts(t, s, "jobs", counts{delayed: 1})
}

// testWorkerPoison has a job that always fails end among the dead, with its last error.
func testWorkerPoison(t *testing.T, s *harness.Process, command []string) {
	change(t, s, "/api/v1/queues/jobs/settings", `{"max_deliveries": 3, "backoff": "fixed:10ms"}`)
	s.EnqueueJob(t, "poison fail 99")
	s.EnqueueJob(t, "next now -")
	w := startWorker(t, s, filepath.Join(t.TempDir(), "log"), command, "BACKOFF=0") // the queue's
	s.WaitDead(t, "jobs", 1)
	waitCounts(t, s, "jobs", counts{})
	w.stop(t)
	if got := errorOfDead(t, s, "jobs"); !strings.Contains(got, "run 3 of poison") {
		t.Errorf("got the error %q, want that of the third run", got)
	}
}

// errorOfDead brings a queue's only dead message back and returns its error.
func errorOfDead(t *testing.T, s *harness.Process, queue string) string {
	t.Helper()
	got := s.Talk(t, fmt.Sprintf("incr %s/kick 9\r\nget %[1]s %[1]s/info\r\nquit\r\n", queue))
	var info struct {
		Deliveries int
		Error      string
	}
	_, text, _ := strings.Cut(got, "/info")
	at := strings.IndexByte(text, '{')
	if !strings.HasPrefix(got, "1\r\n") || at < 0 {
		t.Fatalf("kick and get: got %q", got)
	}
	if err := json.NewDecoder(strings.NewReader(text[at:])).Decode(&info); err != nil || info.Deliveries != 1 {
		t.Errorf("info: got %q, %v; want its first delivery since it is back", text, err)
	}
	return info.Error
}

// loginServer is a server whose clients need TLS and a login.
type loginServer struct {
	*harness.Process
	socket    string
	variables []string // for a worker
}

// startLoginServer starts a server that keeps its memcached port across restarts.
func startLoginServer(t *testing.T) *loginServer {
	dir := t.TempDir()
	users := filepath.Join(dir, "users")
	harness.WriteAccounts(t, users, "ann", "top secret")
	ca := harness.NewAuthority(t, dir, "ca")
	cert, key := ca.Issue(t, dir, "server", 1)
	s := &loginServer{socket: filepath.Join(dir, "s")}
	s.Process = harness.StartNode(t, "-auth-file", users, "-tls-cert", cert, "-tls-key", key, "-socket", s.socket)
	s.HTTP = loginOfAnn + s.HTTP
	s.variables = []string{"SERVER=localhost:" + s.Port(), "SERVER_USER=ann", "SERVER_PASSWORD=top secret", "SERVER_CA=" + ca.File}
	return s
}

const loginOfAnn = "ann:top%20secret@"

// talk sends a login and a command over a Unix socket, and returns both responses.
func (s *loginServer) talk(t *testing.T, command string) string {
	t.Helper()
	return harness.TalkTo(t, "unix", s.socket, "set login 0 0 14\r\nann top secret\r\n"+command+"\r\nquit\r\n")
}

func (s *loginServer) enqueue(t *testing.T, job string) {
	t.Helper()
	if got := s.talk(t, fmt.Sprintf("set jobs 0 0 %d\r\n%s", len(job), job)); got != "STORED\r\nSTORED\r\n" {
		t.Fatalf("a login and a set: got %q", got)
	}
}

// testWorkerLogin has a worker log in over TLS and run a job under the lease that LEASE sets. enqueue enqueues a job that ends when
// the file is there.
func testWorkerLogin(t *testing.T, queue string, command []string, enqueue func(s *loginServer, name, file string)) {
	s, done := startLoginServer(t), filepath.Join(t.TempDir(), "done")
	enqueue(s, "a", done)
	w := startWorker(t, s.Process, filepath.Join(t.TempDir(), "log"), command, append(s.variables, "LEASE=7200")...)
	w.wantLines(t, "a")
	var list struct{ Messages []apitypes.Message }
	if err := json.Unmarshal(s.Fetch(t, "/api/v1/queues/"+queue+"/messages?state=reserved"), &list); err != nil || len(list.Messages) != 1 {
		t.Fatalf("got %+v, %v, want one reserved job", list, err)
	}
	if h := list.Messages[0].ReservedBy; h.User != "ann" || (time.Duration(h.LeaseMS)*time.Millisecond).Round(time.Hour) != 2*time.Hour {
		t.Errorf("the job is held by %+v, want ann with a lease of two hours", h)
	}
	finishJob(t, done)
	waitCounts(t, s.Process, queue, counts{})
	w.stop(t)
}

// finishJob ends the job that waits for a file.
func finishJob(t *testing.T, file string) {
	t.Helper()
	if err := os.WriteFile(file, nil, 0o600); err != nil {
		t.Fatal(err)
	}
}

// stop ends a worker, which must do so in order.
func (w *worker) stop(t *testing.T) {
	t.Helper()
	w.cmd.Process.Signal(syscall.SIGTERM)
	w.wantEnd(t)
}
