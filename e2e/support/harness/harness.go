// Package harness runs the qserver binary in tests and benchmarks. [Process] is a server, [Conn] is a connection to its
// memcached port, and [Run] runs a subcommand. [Production] is a cluster with TLS and users.
//
// The binary is the one that QSERVER_TEST_BINARY names. Without that variable it is built once per test package.
// The test cache does not track the binary's sources, so use go test -count=1.
package harness

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"qserver/e2e/support/testmode"
)

// Timeout bounds every wait. Only a failing test reaches it.
const Timeout = time.Minute

// These directories hold the binaries that this process has built.
var buildDir, aheadDir string

// Main runs a package's tests and removes the binaries and the client packages that were built for them. Call it from TestMain.
func Main(m *testing.M) {
	m.Run()

	os.RemoveAll(buildDir)
	os.RemoveAll(aheadDir)
	os.RemoveAll(released.dir)
	removePackages()
}

var build = sync.OnceValues(func() (path string, err error) {
	if path := os.Getenv("QSERVER_TEST_BINARY"); path != "" {
		return filepath.Abs(path)
	}
	return buildInto(&buildDir)
})

var buildAhead = sync.OnceValues(func() (string, error) {
	return buildInto(&aheadDir, "-ldflags=-s -X qserver/internal/wallclock.linkedShift=2h")
})

// buildInto builds qserver in a new directory, whose name it stores in dir.
func buildInto(dir *string, flags ...string) (path string, err error) {
	*dir, err = os.MkdirTemp("", "qserver-built")
	if err != nil {
		return "", err
	}

	path = filepath.Join(*dir, "qserver")
	args := append([]string{"build", "-buildvcs=false", "-ldflags=-w", "-o", path}, flags...)
	args = append(args, "qserver/cmd/qserver")

	if out, err := exec.Command("go", args...).CombinedOutput(); err != nil {
		return "", fmt.Errorf("go build: %w\n%s", err, out)
	}
	return path, nil
}

// Binary returns the path of the qserver under test.
func Binary(t testing.TB) string {
	t.Helper()

	path, err := build()
	if err != nil {
		t.Fatal(err)
	}
	return path
}

// BinaryTwoHoursAhead returns a qserver whose wallclock.Clock sees a system time that is two hours ahead. It shares all compiled packages
// with Binary, so it costs only a link.
func BinaryTwoHoursAhead(t testing.TB) string {
	t.Helper()

	path, err := buildAhead()
	if err != nil {
		t.Fatal(err)
	}
	return path
}

// ToolsDir returns the directory into which scripts/install-test-tools installs.
func ToolsDir() string {
	cache, _ := os.UserCacheDir() // Go itself does not run without it
	return filepath.Join(cache, "qserver-tests")
}

// Eventually polls until done returns true. After Timeout, it fails the test with a message that starts with what.
func Eventually(t testing.TB, what string, done func() bool) {
	t.Helper()
	if !poll(done) {
		t.Fatalf("%s: not within %v", what, Timeout)
	}
}

// poll waits until done returns true. It returns false if that takes longer than Timeout.
func poll(done func() bool) bool {
	const (
		minPause = 5 * time.Millisecond
		maxPause = 200 * time.Millisecond
	)

	start := time.Now()
	for !done() {
		elapsed := time.Since(start)
		if elapsed > Timeout {
			return false
		}

		// The pause grows, so that long waits leave the CPU to the programs that they wait for.
		time.Sleep(min(minPause+elapsed/20, maxPause))
	}
	return true
}

// runOnce calls run only for the first use of key in cache. Every caller waits for that call, and gets its error.
func runOnce(cache *sync.Map, key any, run func() error) error {
	cached, _ := cache.LoadOrStore(key, sync.OnceValue(run))
	once := cached.(func() error)
	return once()
}

// probes holds the checks of Need, so that each runs once: some load a whole framework.
var probes sync.Map

// Need returns the first of programs for which the command "program flag check" succeeds, as in python3 -c 'import
// celery'. If there is none, it reports the dependency, named by what, as [testmode.Missing].
func Need(t testing.TB, what, flag, check string, programs ...string) string {
	t.Helper()

	for _, program := range programs {
		probe := exec.Command(program, flag, check)
		key := [3]string{program, flag, check}
		if err := runOnce(&probes, key, probe.Run); err == nil {
			return program
		}
	}

	testmode.NotInstalled(t, what)
	return ""
}
