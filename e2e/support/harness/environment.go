package harness

import (
	"fmt"
	"os/exec"
	"path/filepath"
	"testing"

	"qserver/e2e/support/testmode"
)

// Environment is a set of interpreters and frameworks that scripts/environments/install provides. A program that runs in
// one sees its /usr, and otherwise the host's files, processes and network.
type Environment string

const (
	Host         Environment = "host"         // the machine's own programs
	Stable       Environment = "stable"       // Debian 13
	Newest       Environment = "newest"       // Debian sid
	Experimental Environment = "experimental" // only PHP, with Symfony from Debian experimental
)

// Argv returns the command line that runs a program in the environment. The started process becomes the program, so
// signals reach it directly.
func (e Environment) Argv(t testing.TB, program string, args ...string) []string {
	t.Helper()

	argv := append([]string{program}, args...)
	if e == Host {
		return argv
	}

	enter, err := e.entryPoint()
	if err != nil {
		testmode.Missing(t, "%v", err)
	}
	return append([]string{enter}, argv...)
}

// Installed reports whether programs can run in the environment.
func (e Environment) Installed() bool {
	_, err := e.entryPoint()
	return e == Host || err == nil
}

// Repeats reports whether a test in this environment only repeats the same test in main, so that CI can leave it to the release.
// If main is not installed, nothing repeats it, so the test still runs somewhere.
func (e Environment) Repeats(main Environment) bool {
	return e != main && main.Installed()
}

// entryPoint returns the path of the script that runs a program in the environment. It fails if that is not installed.
func (e Environment) entryPoint() (string, error) {
	script := filepath.Join(ToolsDir(), "env", string(e), "enter")
	path, err := exec.LookPath(script)
	if err != nil {
		return "", fmt.Errorf("the %s environment is not installed: run scripts/environments/install %[1]s", e)
	}
	return path, nil
}
