//go:build e2e

package workers

import (
	"testing"

	"qserver/e2e/support/harness"
	"qserver/e2e/support/testmode"
)

func TestLaravelTestSuiteLeavesNoHelper(t *testing.T) {
	t.Parallel()
	s := harness.StartProgram(t, harness.Binary(t))
	for _, env := range laravelEnvironments {
		t.Run(string(env), func(t *testing.T) {
			if env.Repeats(harness.Newest) {
				testmode.NeedFull(t)
			}
			cmd := laravelPHP(t, env, "suite.php")
			cmd.Env = append(cmd.Env, "QSERVER_URL="+patientURL(s.Addr))
			if got, want := phpRun(t, cmd, 0), "job job job 0 helpers"; got != want {
				t.Errorf("got %q, want %q", got, want)
			}
		})
	}
}
