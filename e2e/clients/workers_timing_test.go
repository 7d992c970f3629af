//go:build e2e

package clients

import (
	"encoding/json"
	"fmt"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"qserver/e2e/support/harness"
	"qserver/internal/apitypes"
)

// leaseExpired reports whether any lease has expired since the server started.
func leaseExpired(t *testing.T, s *harness.Process) bool {
	t.Helper()
	var status apitypes.Status
	if err := json.Unmarshal(s.Fetch(t, "/api/v1/status"), &status); err != nil {
		t.Fatal(err)
	}
	return status.Messages.LeasesLapsedTotal > 0
}

// testWorkerInProcess repeats scenarios of e2e/workers for worker.php. It calls Worker::runInProcess, which no subject there does.
func testWorkerInProcess(t *testing.T, command []string) {
	for name, test := range map[string]func(t *testing.T){
		"a long job":                func(t *testing.T) { testLongJob(t, command, false) },
		"a long job over TLS":       func(t *testing.T) { testLongJob(t, command, true) },
		"a server restart in a job": func(t *testing.T) { testWorkerAcksAfterRestart(t, command) },
		"kill -9 in a job":          func(t *testing.T) { testWorkerKilled(t, command) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			test(t)
		})
	}
}

// testLongJob restarts the server under an idle worker, and then sends SIGTERM during a job that outlasts its lease.
func testLongJob(t *testing.T, command []string, tls bool) {
	const lease = 3 // seconds; an extension is due after the first
	s, done := startLoginServer(t), filepath.Join(t.TempDir(), "done")
	variables := append(s.variables, fmt.Sprint("LEASE=", lease))
	if !tls {
		variables = append(variables, "SERVER="+s.socket, "SERVER_CA=")
	}
	w := startWorker(t, s.Process, filepath.Join(t.TempDir(), "log"), command, variables...)
	s.enqueue(t, "first now -")
	waitCounts(t, s.Process, "jobs", counts{})
	runs := append(w.waitLines(t, 1), "long")
	s.Stop()
	s.Start()
	s.HTTP = loginOfAnn + s.HTTP
	s.enqueue(t, "long wait "+done)
	w.wantLines(t, runs...)
	w.cmd.Process.Signal(syscall.SIGTERM)
	other := s.talk(t, fmt.Sprint("get jobs/t=", lease*1500))
	during, _ := countsOf(t, s.Process, "jobs")
	s.enqueue(t, "next now -")
	finishJob(t, done)
	w.wantEnd(t)
	if leaseExpired(t, s.Process) {
		t.Fatal("the lease expired while the job ran")
	}
	if other != "STORED\r\nEND\r\n" || during != (counts{reserved: 1}) {
		t.Errorf("the job was given away while it ran: got %q and %+v", other, during)
	}
	if got, _ := countsOf(t, s.Process, "jobs"); got != (counts{ready: 1}) {
		t.Errorf("got %+v, want the long job acked and the next one ready", got)
	}
	w.wantLines(t, runs...)
}

// testWorkerAcksAfterRestart ends a job while the server is down.
func testWorkerAcksAfterRestart(t *testing.T, command []string) {
	s, done := harness.StartNode(t), filepath.Join(t.TempDir(), "done")
	s.EnqueueJob(t, "long wait "+done)
	w := startWorker(t, s, filepath.Join(t.TempDir(), "log"), command, "LEASE=600")
	w.wantLines(t, "long")
	s.Stop()
	finishJob(t, done)
	s.Start()
	waitCounts(t, s, "jobs", counts{})
	w.wantLines(t, "long")
}

func testWorkerKilled(t *testing.T, command []string) {
	s, done := harness.StartProgram(t, harness.Binary(t)), filepath.Join(t.TempDir(), "done")
	job := "first wait " + done
	s.EnqueueJob(t, job)
	w := startWorker(t, s, filepath.Join(t.TempDir(), "log"), command, "LEASE=1")
	w.wantLines(t, "first")
	w.cmd.Process.Kill()
	<-w.ended
	if got := s.Talk(t, "get jobs/t=50000\r\ndelete jobs\r\nquit\r\n"); !strings.Contains(got, job) || !strings.HasSuffix(got, "DELETED\r\n") {
		t.Errorf("got %q, want %q and its ack", got, job)
	}
	wantCounts(t, s, "jobs", counts{})
}

// wantBackoff enqueues a job that fails twice, and checks that its retries wait for one second and then two more.
// Both are measured from before the enqueue, so a slow test can only lengthen them.
func (w *worker) wantBackoff(t *testing.T, s *harness.Process, queue, job string) {
	t.Helper()
	harness.Eventually(t, "an idle worker", func() bool { return s.State(t, queue).Waiters == 1 })
	before, start := len(w.waitLines(t, 0)), time.Now()
	harness.MustDial(t, s.Addr).Do(fmt.Sprintf("set %s 0 0 %d\r\n%s\r\n", queue, len(job), job), "STORED")
	const rounding = 100 * time.Millisecond
	for i, want := range []time.Duration{time.Second, 3 * time.Second} {
		w.waitLines(t, before+2+i)
		if got := time.Since(start); got < want-rounding {
			t.Errorf("retry %d ran after %v, want at least %v", i+1, got, want)
		}
	}
	waitCounts(t, s, queue, counts{})
	if leaseExpired(t, s) {
		t.Error("the worker let a lease expire instead of releasing the job")
	}
}
