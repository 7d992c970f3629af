//go:build e2e

package faults

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"qserver/cmd/qserver/cli"
	"qserver/e2e/support/failcall"
	"qserver/e2e/support/harness"
	"qserver/e2e/support/testdisk"
)

// longestOutage is when a lasting fault ends by itself, so that an operation may wait for the disk.
const longestOutage = 2 * time.Second

// A trial is one run of a scenario. Its methods fail the test, and are for the test's own goroutine.
type trial struct {
	t     *testing.T
	root  string // has a directory for each host, whose data directory is HOST/data
	fault failcall.Fault
	disk  *failcall.Injector // set by watch
	state

	servers   []*server
	building  bool // it is building a fixture
	hasExited bool // the fault has made a server exit
	output    transcript
}

// state is what a trial knows about the files in its root.
type state struct {
	jobs    []job
	batches []batch
	corrupt bool // they were corrupted on purpose

	mayLackJobs bool // a slave is promoted or a backup is restored, which aborts the unfinished batches
}

// newTrial returns a trial with an empty root. At the end of the test, it checks all that the programs have printed.
func newTrial(t *testing.T, fault failcall.Fault) *trial {
	tr := &trial{t: t, root: newRoot(t), fault: fault}
	t.Cleanup(func() {
		tr.checkOutput()
		if t.Failed() {
			t.Logf("failed calls: %s\noutput:\n%s", tr.failedCalls(), &tr.output)
		}
		os.RemoveAll(tr.root)
	})
	return tr
}

// path returns the absolute path of a file in the trial's root.
func (tr *trial) path(names ...string) string { return filepath.Join(tr.root, filepath.Join(names...)) }

// must fails the trial if a step of the test itself has failed.
func (tr *trial) must(err error) {
	tr.t.Helper()
	if err != nil {
		tr.t.Fatal(err)
	}
}

// watch chooses the directory that has the fault, which is usually a host's.
func (tr *trial) watch(dir string) {
	tr.must(os.MkdirAll(tr.path(dir), 0o700))
	tr.disk = failcall.New(tr.t, tr.path(dir))
}

// inject runs the operation with the fault, and then heals the disk.
func (tr *trial) inject(operation func()) {
	ended := make(chan struct{})
	defer close(ended)
	go func() {
		select {
		case <-tr.disk.Fired():
			time.AfterFunc(longestOutage, func() { tr.disk.Disarm() })
		case <-ended:
		}
	}()

	tr.disk.Arm(tr.fault)
	defer tr.disk.Disarm()
	operation()

	// The kernel may have dropped the data, so a later sync would prove nothing. A start outlasts a full disk, though.
	isLogSync := func(call failcall.Call) bool {
		return call.Failed && call.Call == "sync" && strings.HasSuffix(call.Path, ".ulog")
	}
	hasExposedServer := slices.ContainsFunc(tr.servers, func(s *server) bool { return s.exposed })
	if hasExposedServer && tr.fault.Errno == syscall.EIO && slices.ContainsFunc(tr.disk.Disarm(), isLogSync) {
		tr.awaitRestart()
	}
}

func (tr *trial) hasFired() bool { return tr.disk != nil && tr.disk.HasFired() }

// hasKilled reports whether the fault has killed a process.
func (tr *trial) hasKilled() bool { return tr.hasFired() && tr.fault.Mode == failcall.Kill }

// failedCalls lists the first calls that the fault has struck.
func (tr *trial) failedCalls() string {
	var points []failcall.Point
	if tr.disk != nil {
		for _, call := range tr.disk.Disarm() {
			if call.Failed && len(points) < 10 {
				points = append(points, call.Point)
			}
		}
	}
	return fmt.Sprint(points)
}

// await polls until check returns nil. Meanwhile it restarts the servers that exit, as their supervisor would.
func (tr *trial) await(what string, check func() error) {
	tr.t.Helper()

	began := time.Now()
	for {
		for _, s := range tr.servers {
			s.supervise()
		}

		err := check()
		if err == nil {
			return
		}
		if time.Since(began) > *patience {
			tr.t.Fatalf("%s: not within %v: %v", what, *patience, err)
		}
		time.Sleep(2*time.Millisecond + time.Since(began)/10)
	}
}

// awaitExit waits for the end of a process, and returns its exit status. That is -1 after a kill.
func (tr *trial) awaitExit(what string, process *harness.Process) int {
	tr.t.Helper()

	select {
	case <-process.Ended:
	case <-time.After(*patience):
		tr.t.Fatalf("%s hangs", what)
	}
	return process.Cmd.ProcessState.ExitCode()
}

// result is the outcome of a command.
type result struct {
	status int
	output string
}

// err returns nil if the command succeeded.
func (r result) err() error {
	if r.status == 0 {
		return nil
	}
	return fmt.Errorf("status %d: %s", r.status, r.output)
}

// execute runs a command line to its end, with the trial's root as its home.
func (tr *trial) execute(stdin string, argv []string, args ...string) result {
	tr.t.Helper()

	cmd := exec.Command(argv[0], slices.Concat(argv[1:], args)...)
	cmd.Dir = tr.root
	cmd.Env = append(harness.Environ(), "HOME="+tr.root, "XDG_CONFIG_HOME="+tr.path(".config"))
	cmd.Stdin = strings.NewReader(stdin)

	process := harness.Spawn(tr.t, cmd)
	status := tr.awaitExit("qserver "+args[0], process)
	fmt.Fprintf(&tr.output, "$ qserver %s\n%s[status %d]\n", strings.Join(args, " "), process.Output(), status)
	return result{status, process.Output()}
}

// run runs a command that the fault does not strike, although it may strike the command's server.
func (tr *trial) run(args ...string) result {
	tr.t.Helper()
	return tr.execute("", []string{harness.Binary(tr.t)}, args...)
}

// mustRun runs a command that must succeed, and returns its output.
func (tr *trial) mustRun(args ...string) string {
	tr.t.Helper()

	outcome := tr.run(args...)
	if outcome.status != 0 {
		tr.t.Fatalf("qserver %s: status %d on a working disk", args[0], outcome.status)
	}
	return outcome.output
}

// injectCommand makes a command the operation, and reports whether it succeeded. If not, it must name the real cause,
// and have an exit status that fits (rule 1). Its success, and any claim that it changed nothing, must be true (rule 3).
func (tr *trial) injectCommand(stdin string, args ...string) (output string, succeeded bool) {
	tr.t.Helper()

	before := tr.storedData()
	var outcome result
	tr.inject(func() { outcome = tr.execute(stdin, tr.disk.Command(harness.Binary(tr.t)), args...) })
	if outcome.status == 0 {
		tr.checkSynced()
		return outcome.output, true
	}
	if tr.hasKilled() {
		return outcome.output, false
	}
	if !tr.hasFired() {
		tr.t.Fatalf("qserver %s: status %d without a fault", args[0], outcome.status)
	}

	if !strings.Contains(outcome.output, tr.fault.Errno.Error()) {
		tr.t.Errorf("qserver %s does not name the cause, %q", args[0], tr.fault.Errno)
	}

	fitting := []int{cli.ExitIO}
	if tr.fault.Errno == syscall.ENOSPC {
		fitting = append(fitting, cli.ExitCreate, cli.ExitConfig)
	}
	if !slices.Contains(fitting, outcome.status) {
		tr.t.Errorf("qserver %s: status %d, want one of %v", args[0], outcome.status, fitting)
	}

	if noChange.MatchString(outcome.output) && !maps.Equal(tr.storedData(), before) {
		tr.t.Errorf("qserver %s says that it changed nothing, but the tree or the log differs", args[0])
	}
	return outcome.output, false
}

var noChange = regexp.MustCompile(`(nothing|no data) was changed`)

// storedData returns the contents of the tree and the log on the host "master", by path.
func (tr *trial) storedData() map[string]string {
	paths, err := filepath.Glob(tr.path("master", "data", "ulog", "*.ulog"))
	tr.must(err)

	contents := make(map[string]string)
	for _, path := range append(paths, tr.path("master", "data", "tree")) {
		data, err := os.ReadFile(path)
		if !errors.Is(err, fs.ErrNotExist) {
			tr.must(err)
			contents[path] = string(data)
		}
	}
	return contents
}

// checkSynced fails the trial if the last sync of a file that is still in use has failed. The files do not show that,
// because they are read from the page cache.
func (tr *trial) checkSynced() {
	tr.t.Helper()

	failed := make(map[string]bool)
	for _, call := range tr.disk.Disarm() {
		switch call.Call {
		case "sync":
			failed[call.Path] = call.Failed
		case "unlink":
			delete(failed, call.Path)
		}
	}
	delete(failed, "data,ulog") // its last sync follows the checkpoint, and covers only spare and released segments
	if tr.fault.Errno == syscall.ENOSPC {
		delete(failed, "data,tree") // a store closes without its last checkpoint, because the log has the records
	}

	for path, hasFailed := range failed {
		if hasFailed {
			tr.t.Errorf("the command succeeds although %s is not synced", path)
		}
	}
}

// injectRequest makes a command the operation, while the fault strikes a server.
func (tr *trial) injectRequest(args ...string) result {
	tr.t.Helper()

	var outcome result
	tr.inject(func() { outcome = tr.run(args...) })
	if outcome.status != 0 && !tr.hasFired() {
		tr.t.Fatalf("qserver %s: status %d without a fault", args[0], outcome.status)
	}
	return outcome
}

// harmlessMentions removes the names of files, and a denial, from a line that is searched for claims of corruption.
var harmlessMentions = strings.NewReplacer("no corruption", "", "diverged.part", "", "diverged-", "", ".damaged", "")

// checkOutput fails the trial if a program has crashed, or has blamed intact data (rule 1).
func (tr *trial) checkOutput() {
	for line := range strings.Lines(tr.output.String()) {
		text := harmlessMentions.Replace(line)
		has := func(word string) bool { return strings.Contains(text, word) }

		if has("panic") || has("fatal error: ") {
			tr.t.Errorf("a program crashed: %s", line)
			return
		}
		if !tr.corrupt && slices.ContainsFunc([]string{"corrupt", "damaged", "diverged"}, has) {
			tr.t.Errorf("intact data is blamed: %s", line)
			return
		}
	}
}

// transcript collects the output of all programs of a trial.
type transcript struct {
	mu   sync.Mutex
	text strings.Builder
}

func (s *transcript) Write(data []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.text.Write(data)
}

func (s *transcript) String() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.text.String()
}

// newRoot creates a trial's directory. It is in memory if there is room, which makes fsyncs free.
func newRoot(t *testing.T) string {
	const room = 2 << 30 // for the servers' reserves
	dir, err := os.MkdirTemp(testdisk.MemoryDir(room), "faults")
	if err == nil {
		dir, err = filepath.EvalSymlinks(dir) // the injector compares paths as text
	}
	if err != nil {
		t.Fatal(err)
	}
	return dir
}
