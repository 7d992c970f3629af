package failcall

import (
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"qserver/e2e/support/testmode"
)

// launcherFlag is the first argument of a test binary that runs as a launcher. The injector's socket and the program's
// command line follow. Without a command line, the launcher only tests the machine.
const launcherFlag = "-failcall.launch"

// Main takes over the process if it was started as a launcher, and otherwise returns. Call it first in TestMain.
func Main() {
	if len(os.Args) < 2 || os.Args[1] != launcherFlag {
		return
	}

	var err error
	if len(os.Args) == 2 {
		err = probe()
	} else {
		err = launch(os.Args[2], os.Args[3:])
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "failcall:", err)
		os.Exit(125) // as env does, if it cannot run its program
	}
	os.Exit(0)
}

var whyUnavailable = sync.OnceValues(func() (string, error) {
	self, err := os.Executable()
	if err != nil {
		return "", err
	}

	output, err := exec.Command(self, launcherFlag).CombinedOutput()
	if reason, refused := strings.CutPrefix(string(output), "failcall: "); refused {
		return strings.TrimSpace(reason), nil
	}
	if err != nil {
		return "", fmt.Errorf("start a launcher: %w; TestMain must call failcall.Main", err)
	}
	return "", nil
})

// Need ends the test with [testmode.Missing] if this machine cannot make calls fail.
func Need(t testing.TB) {
	t.Helper()

	reason, err := whyUnavailable()
	if err != nil {
		t.Fatal(err)
	}
	if reason != "" {
		testmode.Missing(t, "this machine cannot make system calls fail: %s", reason)
	}
}

// Injector decides the fate of the calls that its programs make in one directory. It is safe for concurrent use.
type Injector struct {
	dir      string
	launcher []string
	fired    chan struct{} // closed at the fault's own call

	syncDelay atomic.Int64 // see DelaySyncs

	mu     sync.Mutex // guards the rest
	armed  bool
	fault  Fault
	counts map[Point]int // by points whose N is zero
	calls  []Call
}

// New returns a disarmed injector for dir, which must exist. Its programs must have exited by the time that the cleanup
// of the test reaches it.
func New(t testing.TB, dir string) *Injector {
	t.Helper()
	Need(t)

	dir, dirErr := filepath.EvalSymlinks(dir) // the kernel reports the real paths of open files
	self, selfErr := os.Executable()
	socketDir, socketErr := os.MkdirTemp("", "failcall") // t.TempDir can be too long for a socket's address
	if err := errors.Join(dirErr, selfErr, socketErr); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(socketDir) })

	socket := filepath.Join(socketDir, "socket")
	launchers, err := net.ListenUnix("unix", &net.UnixAddr{Name: socket})
	if err != nil {
		t.Fatal(err)
	}

	in := &Injector{
		dir:      dir,
		launcher: []string{self, launcherFlag, socket},
		fired:    make(chan struct{}),
		counts:   make(map[Point]int),
	}
	var supervisors sync.WaitGroup
	supervisors.Go(func() {
		for {
			launcher, err := launchers.AcceptUnix()
			if err != nil {
				return
			}
			supervisors.Go(func() {
				if err := in.supervise(launcher); err != nil {
					t.Errorf("failcall: %v", err)
				}
			})
		}
	})

	t.Cleanup(func() {
		launchers.Close()
		supervisors.Wait()
	})
	return in
}

// Command returns the command line that runs argv under the injector. The started process becomes the program, so
// signals reach it directly. argv[0] must be a path.
func (in *Injector) Command(argv ...string) []string { return slices.Concat(in.launcher, argv) }

// Arm starts to count calls, and to fail those that the fault names. Call it once.
func (in *Injector) Arm(fault Fault) {
	in.mu.Lock()
	defer in.mu.Unlock()

	in.armed = true
	in.fault = fault
}

// Disarm heals the disk, and returns the calls that were made while the injector was armed. It may be repeated.
func (in *Injector) Disarm() []Call {
	in.mu.Lock()
	defer in.mu.Unlock()

	in.armed = false
	return in.calls
}

// DelaySyncs makes each later fsync of the programs take longer, in any directory, whether or not the injector is armed.
func (in *Injector) DelaySyncs(delay time.Duration) { in.syncDelay.Store(int64(delay)) }

// Fired returns a channel that is closed when a program reaches the fault's point.
func (in *Injector) Fired() <-chan struct{} { return in.fired }

// HasFired reports whether a program has reached the fault's point.
func (in *Injector) HasFired() bool {
	select {
	case <-in.fired:
		return true
	default:
		return false
	}
}

// decide records a call on the file at an absolute path. It returns the fault, and whether that strikes this call.
func (in *Injector) decide(kind, path string, size uint64) (fault Fault, strikes bool) {
	relative, err := filepath.Rel(in.dir, path)
	if err != nil || !filepath.IsLocal(relative) {
		return Fault{}, false
	}

	in.mu.Lock()
	defer in.mu.Unlock()
	if !in.armed {
		return Fault{}, false
	}

	point := Point{Call: kind, Path: pointPath(relative)}
	in.counts[point]++
	point.N = in.counts[point]

	if point == in.fault.Point {
		close(in.fired)
		strikes = true
	} else if in.HasFired() {
		strikes = in.fault.spreadsTo(point)
	}

	in.calls = append(in.calls, Call{Point: point, Size: size, Failed: strikes})
	return in.fault, strikes
}
