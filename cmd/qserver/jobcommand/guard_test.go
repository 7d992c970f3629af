package jobcommand

import (
	"io"
	"os"
	"os/exec"
	"slices"
	"syscall"
	"testing"
)

func TestMain(m *testing.M) {
	if slices.Contains(os.Args, GuardArgument) {
		RunGuard(os.Stdin, os.Stderr)
		return
	}
	m.Run()
}

// A finished command's group ID may come to belong to an unrelated process.
func TestGuardKillsOnlyRunningCommands(t *testing.T) {
	guard, err := StartGuard(io.Discard)
	if err != nil {
		t.Fatal(err)
	}
	defer guard.Close()
	start := func() *process {
		p, err := startProcess(exec.Command("sleep", "600"), nil)
		if err != nil {
			t.Fatal(err)
		}
		guard.add(p.group())
		return p
	}
	running := start()
	removed := start()
	guard.remove(removed.group())

	guard.pipe.Close() // as the worker's death does
	<-guard.Exited()
	for p, want := range map[*process]string{running: "signal: killed", removed: "signal: terminated"} {
		signalGroup(p.group(), syscall.SIGTERM)
		if err := p.wait(t.Context()); err == nil || err.Error() != want {
			t.Errorf("got %v, want %s", err, want)
		}
	}
}
