package harness

import (
	"context"
	"errors"
	"os/exec"
	"testing"
	"time"
)

// BoundedCommand returns a command with a time limit, for a program that the test waits for. If the program hangs, it
// is killed and the test fails, even if the test expects an error from it. It is also killed at the end of the test.
func BoundedCommand(t testing.TB, program string, args ...string) *exec.Cmd {
	return commandWithin(t, 5*Timeout, program, args...) // one client may serve a whole scenario of waits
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
