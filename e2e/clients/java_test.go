//go:build e2e

package clients

import (
	"fmt"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"qserver/e2e/support/harness"
	"qserver/e2e/support/testmode"
)

// TestJavaClients runs testContract with spymemcached. It keeps its connection after a wait that timed out, and drops what comes
// late: it takes messages with a lease.
func TestJavaClients(t *testing.T) {
	testmode.NeedFull(t)
	t.Parallel()
	program := harness.Binary(t)
	java := compileJava(t, "testdata/Driver.java")
	for _, c := range []clientCase{
		{name: "text"},
		{name: "binary", command: []string{"binary"}},
	} {
		t.Run("spymemcached "+c.name, func(t *testing.T) {
			t.Parallel()
			c.dial = func(t *testing.T, s *harness.Process, timeout time.Duration) clientDriver {
				args := []string{"Driver", s.Port(), fmt.Sprintf("timeout=%d", timeout.Milliseconds())}
				return startDriver(t, slices.Concat(java, args, c.command)...)
			}
			c.lease, c.keeps, c.noBulk, c.noBatch, c.noOrder, c.flags = true, true, true, true, true, 1<<31-1
			testContract(t, harness.StartProgram(t, program), &c)
		})
	}
}

// compileJava compiles a program that uses spymemcached. It returns the command that runs it, up to the name of its class.
func compileJava(t testing.TB, source string) []string {
	t.Helper()
	spymemcached := harness.NeedSpymemcached(t)

	classes := t.TempDir()
	if out, err := harness.BoundedCommand(t, "javac", "-cp", spymemcached, "-d", classes, source).CombinedOutput(); err != nil {
		t.Fatalf("javac: %v\n%s", err, out)
	}
	return []string{"java", "-XX:TieredStopAtLevel=1", "-cp", spymemcached + string(filepath.ListSeparator) + classes}
}
