package harness

import (
	"context"
	"errors"
	"os/exec"
	"testing"
	"time"
)

// programLimit is the time for one program, or one test of a suite. Either may go through a whole scenario of waits.
const programLimit = 5 * Timeout

// BoundedCommand returns a command with a time limit, for a program that the test waits for. If the program hangs, it
// is killed and the test fails, even if the test expects an error from it. It is also killed at the end of the test.
func BoundedCommand(t testing.TB, program string, args ...string) *exec.Cmd {
	return commandWithin(t, programLimit, program, args...)
}

// commandWithin returns a command that is killed, and fails the test, if it is still running after limit.
func commandWithin(t testing.TB, limit time.Duration, program string, args ...string) *exec.Cmd {
	// t.Context would end too early for a cleanup that lets the program exit by itself.
	ctx, cancel := context.WithTimeout(context.Background(), limit)
	t.Cleanup(cancel)

	cmd := exec.CommandContext(ctx, program, args...)
	cmd.WaitDelay = Timeout // a child of the program may keep its output open
	cmd.Cancel = func() error {
		if errors.Is(ctx.Err(), context.DeadlineExceeded) {
			t.Errorf("%s: did not exit within %v", cmd, limit)
		}
		return cmd.Process.Kill()
	}
	return cmd
}

// RunSuite runs a test runner, which must succeed, and returns its output. A suite's total time grows with its size and the
// machine's load, so only silence counts as a hang. The suite's servers and workers are then killed too.
func RunSuite(t testing.TB, cmd *exec.Cmd) string {
	t.Helper()
	suite := SpawnGroup(t, cmd)
	if suite.fallsSilent() {
		t.Fatalf("%s: printed nothing for %v", cmd, programLimit)
	}
	if !cmd.ProcessState.Success() {
		t.Fatalf("%s: %v\n%s", cmd, cmd.ProcessState, suite.Output())
	}
	return suite.Output()
}

// fallsSilent waits until the process has ended, or has printed nothing for at least programLimit, and reports the latter.
func (p *Process) fallsSilent() bool {
	for {
		before := p.Output()
		select {
		case <-p.Ended:
			return false
		case <-time.After(programLimit):
			if p.Output() == before {
				return true
			}
		}
	}
}
