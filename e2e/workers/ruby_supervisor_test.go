//go:build e2e

package workers

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"qserver/e2e/support/harness"
)

func TestRubySupervisor(t *testing.T) {
	runRubyScenarios(t, []scenario{
		{name: "processes and threads", run: (*trial).processesAndThreads},
		{name: "crashes", run: (*trial).crashingProcesses},
		{name: "job limit", run: (*trial).jobLimit},
		{name: "two retiring processes", run: (*trial).twoRetiringProcesses},
		{name: "memory limit", run: (*trial).memoryLimit},
		{name: "shutdown timeout", run: func(c *trial) { c.interruptJobs(syscall.SIGTERM, "0.2", "program") }},
		{name: "unkillable thread", run: func(c *trial) { c.interruptJobs(syscall.SIGTERM, "0.2", "unkillable") }},
		{name: "frozen process", run: func(c *trial) { c.interruptJobs(syscall.SIGTERM, "0.2", "frozen") }},
		{name: "SIGQUIT", run: func(c *trial) { c.interruptJobs(syscall.SIGQUIT, "600", "program") }},
		{name: "SIGKILL", run: func(c *trial) { c.interruptJobs(syscall.SIGKILL, "600", "unkillable") }},
		{name: "quiet", run: (*trial).quietSignal},
		{name: "wrong settings", run: (*trial).wrongSettings},
		{name: "process 1", run: (*trial).asProcessOne},
		{name: "waitall as process 1", run: (*trial).waitallAsProcessOne},
		{name: "enqueue with an old password", run: (*trial).enqueueWithOldPassword},
		{name: "release with an old password", run: (*trial).releaseWithOldPassword},
	})
}

func runRubyScenarios(t *testing.T, rows []scenario) {
	t.Parallel()
	for _, row := range rows {
		t.Run(row.name, func(t *testing.T) { row.test(t, subject{}, nil) })
	}
}

// rubyWorker returns qserver-worker with the handler supervised.rb. A later --url overrides the server.
func (c *trial) rubyWorker(args ...string) *exec.Cmd {
	return rubyCommand(c.T, harness.Stable, patientURL(c.server.Addr), "gems/bin/qserver-worker",
		append([]string{"--lease", "600", "supervised.rb"}, args...)...)
}

// startWorker starts a command whose exit fails the test, unless the test has signaled it.
func (c *trial) startWorker(cmd *exec.Cmd) *workerProcess {
	w := &workerProcess{Process: c.spawn(cmd), c: c}
	c.workers = append(c.workers, w)
	return w
}

func (w *workerProcess) awaitOutput(text string) {
	w.c.Helper()
	if output, ok := w.Line(text); !ok {
		w.c.Fatalf("the worker did not print %q:\n%s", text, output)
	}
}

// jobProcesses returns the distinct process IDs that the jobs have logged.
func (c *trial) jobProcesses() []string {
	return slices.Compact(slices.Sorted(slices.Values(c.logged("process "))))
}

var sigkillPending = regexp.MustCompile(`ShdPnd:\s+\w+[13579bdf]\w\w\n`)

// processRuns reports whether a process can still execute its program. Without /proc, it always reports false.
func processRuns(pid string) bool {
	status, _ := os.ReadFile("/proc/" + pid + "/status")
	return strings.Contains(string(status), "VmRSS") && !sigkillPending.Match(status)
}

// childProcesses includes zombies.
func childProcesses(parent int) (pids []int) {
	files, _ := filepath.Glob("/proc/[0-9]*/status")
	for _, file := range files {
		if status, _ := os.ReadFile(file); strings.Contains(string(status), fmt.Sprintf("\nPPid:\t%d\n", parent)) {
			pid, _ := strconv.Atoi(filepath.Base(filepath.Dir(file)))
			pids = append(pids, pid)
		}
	}
	return pids
}

func (c *trial) processesAndThreads() {
	c.serve()
	w := c.startWorker(c.rubyWorker("--processes", "2", "-c", "2", "--shutdown-timeout", "600", "jobs"))
	job, finish := c.blockingJob()
	c.put("jobs", job, job, job, job, "fifth")
	c.awaitEvent("start", job, 4)
	if pids, loads := c.jobProcesses(), len(c.logged("loaded")); len(pids) != 2 || loads != 1 {
		c.Errorf("the jobs ran in the processes %v after %d loads, want two processes and one load", pids, loads)
	}
	w.signal(syscall.SIGTERM, true)
	w.awaitOutput("stopping")
	c.settle()
	finish()
	w.WantExit(0)
	c.awaitEvent("end", job, 4)
	c.wantStopped(4, 1)
}

func (c *trial) crashingProcesses() {
	c.serve()
	c.set("max_deliveries", 1)
	c.put("jobs", "crash", "crash", "good")
	w := c.startWorker(c.rubyWorker("--processes", "1", "jobs"))
	c.wantDead("WorkerLost", "WorkerLost")
	c.wantOnce("good")
	w.awaitOutput("SIGKILL (signal 9)); starting another process in 0.25 s")
	if output := w.Output(); !strings.Contains(output, "process in 0.5 s") {
		c.Errorf("the pause did not double:\n%s", output)
	}
}

// jobLimit checks that a process that is still finishing a long job does not hold up the queue.
func (c *trial) jobLimit() {
	c.serve()
	c.startWorker(c.rubyWorker("--max-jobs", "2", "-c", "2", "jobs"))
	long, finish := c.startJob()
	short := []string{"a", "b", "c", "d"}
	c.put("jobs", short[:2]...)
	c.awaitEvent("end", "b", 1)
	c.put("jobs", short[2:]...)
	c.awaitEvent("end", "c", 1)
	c.awaitEvent("end", "d", 1)
	if pids := c.logged("process "); pids[1] != pids[0] || pids[2] != pids[0] || pids[3] == pids[0] || pids[4] != pids[3] {
		c.Errorf("the jobs ran in the processes %v, want three in one and two in the next", pids)
	}
	finish()
	c.wantAcked("jobs", append(short, long)...)
}

// twoRetiringProcesses checks that the supervisor says why no job starts while two processes are finishing long jobs.
func (c *trial) twoRetiringProcesses() {
	c.serve()
	w := c.startWorker(c.rubyWorker("--max-jobs", "1", "-c", "2", "jobs"))
	var finish func()
	for _, short := range []string{"a", "b"} {
		_, finish = c.startJob()
		pids := c.logged("process ")
		c.put("jobs", short)
		w.awaitOutput("replacing process " + pids[len(pids)-1])
	}
	w.awaitOutput("the replacement waits until one of them has exited")
	c.put("jobs", "c")
	finish()
	c.awaitEvent("end", "c", 1)
	w.signal(syscall.SIGQUIT, false)
	w.WantExit(0)
}

func (c *trial) memoryLimit() {
	c.serve()
	c.put("jobs", "small", "grow", "next")
	w := c.startWorker(c.rubyWorker("--max-memory", "140", "jobs"))
	c.wantAcked("jobs", "small", "grow", "next")
	w.awaitOutput("above the limit of 140")
	if pids := c.logged("process "); pids[0] != pids[1] || pids[1] == pids[2] {
		c.Errorf("the jobs ran in the processes %v, want a new one for the last", pids)
	}
}

// interruptJobs stops the supervisor during two endless jobs, of which the second is of the given kind.
func (c *trial) interruptJobs(signal syscall.Signal, timeout, kind string) {
	c.serve()
	c.set("max_deliveries", 1)
	w := c.startWorker(c.rubyWorker("--shutdown-timeout", timeout, "-c", "2", "jobs"))
	c.startJob()
	second := "wait " + filepath.Join(c.TempDir(), kind)
	c.put("jobs", second)
	if kind == "frozen" {
		second = "freezing"
	}
	c.awaitEvent("start", second, 1)
	w.signal(signal, false)
	c.await("a release", func() bool { return c.counts("jobs").Reserved < 2 })
	if running := slices.IndexFunc(c.jobProcesses(), processRuns); running >= 0 {
		c.Errorf("a job went back while process %s was running", c.jobProcesses()[running])
	}
	if signal != syscall.SIGKILL {
		w.WantExit(0)
	}
	c.wantStopped(3, 2)
	if strings.Contains(w.Output(), "died") {
		c.Errorf("the interruption was logged as a crash:\n%s", w.Output())
	}
	if kind == "program" && len(c.logged("ensure ")) != 2 {
		c.Error("the ensure clauses did not run")
	}
}

func (c *trial) quietSignal() {
	c.serve()
	w := c.startWorker(c.rubyWorker("--shutdown-timeout", "0", "jobs"))
	job, finish := c.startJob()
	child := c.jobProcesses()[0]
	pid, err := strconv.Atoi(child)
	c.must(err)
	c.must(syscall.Kill(pid, syscall.SIGTSTP)) // as systemctl kill does
	w.Signal(syscall.SIGTSTP)
	w.awaitOutput("quiet")
	c.put("jobs", "second")
	c.settle()
	finish()
	c.await("the exit of the idle process", func() bool { return !processRuns(child) })
	c.settle()
	c.wantOnce(job)
	c.wantStopped(1, 1)
	if !w.Running() {
		c.Fatal("the quiet supervisor has exited")
	}
	w.Stop()
}

func (c *trial) wrongSettings() {
	c.serve("-auth-file", c.authFile())
	for _, tt := range []struct {
		args, want string
		status     int
	}{
		{"--processes 3 jobs --url " + patientURL(withLogin("ann", "wrong", c.server.Addr)), "the user name or password is wrong", 1},
		{"--processes 0 jobs", "processes: expected a positive integer", 1},
		{"--max-jobs 0 jobs", "max_jobs: expected a positive integer", 1},
		{"-q jobs,high", "expected NAME or NAME,WEIGHT", 1},
		{"-q jobs other", "not both", 64},
		{"-t 8 -q jobs", "-t is ambiguous", 64},
		{"--max-memory 512M jobs", "invalid argument: --max-memory: expected a number without a unit", 64},
	} {
		w := c.spawn(c.rubyWorker(strings.Fields(tt.args)...))
		w.WantExit(tt.status)
		if strings.Count(w.Output(), tt.want) != 1 {
			c.Errorf("%s printed %q, want %q once", tt.args, w.Output(), tt.want)
		}
	}
}

// startAndRunPasswd starts a worker as bob, and changes that user's entry in the auth file once it has run a job.
func (c *trial) startAndRunPasswd(passwd []string, args ...string) *workerProcess {
	users := c.authFile()
	c.serve("-auth-file", users)
	w := c.startWorker(c.rubyWorker(append(args, "--url", patientURL(withLogin("bob", "s3cret", c.server.Addr)))...))
	c.warmUp()
	harness.MustRun(c, slices.Concat([]string{"passwd"}, passwd, []string{users, "bob"})...)
	c.server.Signal(syscall.SIGHUP)
	if output, ok := c.server.Line("auth file reloaded"); !ok {
		c.Fatalf("the server did not reload its users:\n%s", output)
	}
	return w
}

func (c *trial) enqueueWithOldPassword() {
	w := c.startAndRunPasswd([]string{"-token"}, "-q", "jobs")
	c.put("jobs", "enqueue")
	w.awaitOutput("jobs cannot connect, so the worker stops")
	w.WantExit(1)
}

func (c *trial) releaseWithOldPassword() {
	w := c.startAndRunPasswd([]string{"-token"}, "-q", "jobs")
	c.startJob()
	w.signal(syscall.SIGQUIT, false)
	w.WantExit(0)
	c.await("the release", func() bool { return c.counts("jobs").Ready == 1 })
}

// startAsProcessOne runs a worker in a PID namespace, where its exit kills all other processes.
func (c *trial) startAsProcessOne(args ...string) *workerProcess {
	if runtime.GOOS != "linux" {
		c.Skip("PID namespaces need Linux")
	}
	c.serve()
	c.set("max_deliveries", 1)
	cmd := c.rubyWorker(args...)
	container := exec.Command("unshare", append([]string{"--map-root-user", "--pid", "--kill-child"}, cmd.Args...)...)
	container.Dir, container.Env = cmd.Dir, cmd.Env
	return c.startWorker(container)
}

func (c *trial) waitallAsProcessOne() {
	w := c.startAsProcessOne("jobs")
	c.put("jobs", "waitall")
	c.wantAcked("jobs", "waitall")
	c.must(syscall.Kill(childProcesses(w.Pid)[0], syscall.SIGTERM))
	w.awaitOutput("running jobs finish first")
	w.WantExit(0)
}

func (c *trial) asProcessOne() {
	w := c.startAsProcessOne("--shutdown-timeout", "0.2", "jobs")
	w.awaitOutput("supervisor 1 is starting")
	supervisor := childProcesses(w.Pid)[0]
	c.put("jobs", "first orphan", "second orphan")
	c.wantAcked("jobs", "first orphan", "second orphan")
	c.await("only the worker and its lease extender to remain", func() bool { return len(childProcesses(supervisor)) == 2 })

	job := "wait " + filepath.Join(c.TempDir(), "unkillable")
	c.put("jobs", job)
	c.awaitEvent("start", job, 1)
	w.stopping = true
	c.must(syscall.Kill(supervisor, syscall.SIGTERM))
	w.WantExit(0)
	if c.counts("jobs").Reserved > 0 {
		c.Fatal("the supervisor exited before the job was released")
	}
	c.wantStopped(3, 1)
}
