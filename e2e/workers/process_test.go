//go:build e2e

package workers

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"qserver/e2e/support/harness"
)

// spawn starts a program in its own process group, which is killed at the end of the test.
func (c *trial) spawn(cmd *exec.Cmd) *harness.Process {
	c.Helper()
	if cmd.Env == nil {
		cmd.Env = harness.Environ()
	}
	cmd.Env = append(cmd.Env, "TEST_LOG="+c.log)
	return harness.SpawnGroup(c.T, cmd)
}

// workerProcess is a running worker. By default, its exit fails the test.
type workerProcess struct {
	*harness.Process
	c        *trial
	options  workerOptions
	restarts int // how often it may still exit and be started again
	stopping bool
}

// work starts a worker. The default lease outlasts every wait, so a redelivery cannot hide a missing ack.
func (c *trial) work(o workerOptions) *workerProcess {
	c.Helper()
	o.url = cmp.Or(o.url, clientURL(c, c.server))
	o.lease = cmp.Or(o.lease, 600)
	if o.queues == nil {
		o.queues = []string{"jobs"}
	}
	w := &workerProcess{Process: c.spawn(c.subject.worker(c.T, o)), c: c, options: o}
	c.workers = append(c.workers, w)
	return w
}

// warmUp waits until a worker has booted and run a job.
func (c *trial) warmUp() {
	c.Helper()
	c.put("jobs", "warm-up")
	c.drain("jobs")
}

func (w *workerProcess) supervise(awaited string) {
	w.c.Helper()
	if w.Running() || w.stopping {
		return
	}
	if w.restarts--; w.restarts < 0 {
		w.c.Fatalf("the worker ended (%v) while the test waited for %s", w.Cmd.ProcessState, awaited)
	}
	w.Process = w.c.spawn(w.c.subject.worker(w.c.T, w.options))
}

// signal sends a signal that is meant to end the worker.
func (w *workerProcess) signal(signal syscall.Signal, group bool) {
	w.stopping = true
	if group {
		w.c.must(syscall.Kill(-w.Pid, signal))
	} else {
		w.Signal(signal)
	}
}

// blockingJob returns a job that runs until finish is called.
func (c *trial) blockingJob() (job string, finish func()) {
	file := filepath.Join(c.TempDir(), "done")
	return "wait " + file, func() { c.must(os.WriteFile(file, nil, 0o600)) }
}

// startJob enqueues a blocking job and waits until a worker runs it.
func (c *trial) startJob() (job string, finish func()) {
	c.Helper()
	job, finish = c.blockingJob()
	c.put("jobs", job)
	c.awaitEvent("start", job, 1)
	return job, finish
}

func jobHash(job string) string { return fmt.Sprintf("%x", sha256.Sum256([]byte(job))) }

// logged returns the rest of each line of the handlers' log that has this prefix.
func (c *trial) logged(prefix string) (lines []string) {
	text, _ := os.ReadFile(c.log) // missing until the first job starts
	for line := range strings.Lines(string(text)) {
		if rest, ok := strings.CutPrefix(line, prefix); ok && strings.HasSuffix(rest, "\n") {
			lines = append(lines, strings.TrimSpace(rest))
		}
	}
	return lines
}

// events counts a job's "start" or "end" lines.
func (c *trial) events(event, job string) int { return len(c.logged(event + " " + jobHash(job))) }

func (c *trial) awaitEvent(event, job string, n int) {
	c.Helper()
	c.await(fmt.Sprintf("%s %d of the job %.20q", event, n, job), func() bool { return c.events(event, job) >= n })
}

func (c *trial) wantOnce(jobs ...string) {
	c.Helper()
	for _, job := range jobs {
		if starts, ends := c.events("start", job), c.events("end", job); starts != 1 || ends != 1 {
			c.Errorf("the job %.20q (%d bytes) started %d times and ended %d times, want once", job, len(job), starts, ends)
		}
	}
}

// wantOrder checks that exactly these jobs have started, in this order.
func (c *trial) wantOrder(jobs ...string) {
	c.Helper()
	started := c.logged("start ")
	for i, job := range jobs {
		if len(started) != len(jobs) || !strings.HasPrefix(started[i], jobHash(job)) {
			c.Fatalf("%d jobs started, want %d with %.20q at position %d", len(started), len(jobs), job, i)
		}
	}
}

// procFile returns a file of a process in /proc, or "" if the process has ended.
func procFile(pid int, name string) string {
	text, _ := os.ReadFile(fmt.Sprintf("/proc/%d/%s", pid, name))
	return string(text)
}

// parts lists the worker's other processes. It finds none on a system without /proc.
func (w *workerProcess) parts() []int {
	parts := descendants(w.Pid)
	family := append([]int{w.Pid}, parts...)
	entries, _ := os.ReadDir("/proc")
	for _, entry := range entries { // a helper that was forked twice has another parent
		pid, err := strconv.Atoi(entry.Name())
		title := procFile(pid, "cmdline")
		if err != nil || title == "" || slices.Contains(family, pid) {
			continue
		}
		var owner int
		fmt.Sscanf(title, "qserver lease keeper of %d", &owner)
		if group, _ := syscall.Getpgid(pid); group == w.Pid || slices.Contains(family, owner) {
			parts = append(parts, pid)
		}
	}
	return parts
}

func descendants(pid int) (all []int) {
	threads, _ := os.ReadDir(fmt.Sprintf("/proc/%d/task", pid))
	for _, thread := range threads {
		for field := range strings.FieldsSeq(procFile(pid, "task/"+thread.Name()+"/children")) {
			if child, err := strconv.Atoi(field); err == nil {
				all = append(append(all, child), descendants(child)...)
			}
		}
	}
	return all
}

// signalDescendant sends SIGKILL or SIGSTOP, and gives it time to take effect. The process does not outlive the test.
func (c *trial) signalDescendant(pid int, signal syscall.Signal) {
	process, err := os.FindProcess(pid) // unlike the ID, this cannot come to mean another process
	c.must(err)
	c.Cleanup(func() { process.Kill() })
	process.Signal(signal)
	c.settle()
}

// killAll ends the worker and its descendants, including those in other process groups.
func (w *workerProcess) killAll() {
	if w.Running() {
		for _, pid := range append([]int{-w.Pid}, w.parts()...) {
			syscall.Kill(pid, syscall.SIGKILL)
		}
	}
}
