//go:build e2e

package clients

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"qserver/e2e/support/harness"
	"qserver/e2e/support/testmode"
)

// startRefusingServers returns the servers that refuse an example's gets and enqueues, by the reason.
func startRefusingServers(t *testing.T) map[string]*harness.Process {
	t.Helper()
	users := filepath.Join(t.TempDir(), "users")
	harness.WriteAccounts(t, users, "ann", "secret")
	master := harness.StartProgram(t, harness.Binary(t), "-sid", "1")
	return map[string]*harness.Process{
		"slave":    harness.StartProgram(t, harness.Binary(t), "-sid", "2", "-mhost", "127.0.0.1", "-mport", master.HTTPPort()),
		"password": harness.StartProgram(t, harness.Binary(t), "-auth-file", users),
	}
}

// TestLoopsReportRefusals checks that the manual's worker loops succeed on an empty queue, and fail if the server refuses their gets.
func TestLoopsReportRefusals(t *testing.T) {
	t.Parallel()
	empty := harness.StartProgram(t, harness.Binary(t))
	refusing := startRefusingServers(t)
	for _, loop := range manualLoops {
		t.Run(loop.name, func(t *testing.T) {
			t.Parallel()
			changes := slices.Concat(loop.setup, loop.noEnqueue)
			if done := runLoop(t, empty, loop.page, loop.marker, changes...); len(done) > 0 {
				t.Fatalf("completed %q, want an empty queue", done)
			}
			for name, s := range refusing {
				t.Run(name, func(t *testing.T) {
					t.Parallel()
					wantLoudFailure(t, "", harness.ExampleCommand(t, s.Port(), loop.page, loop.marker, changes...))
				})
			}
		})
	}
}

// TestShellExamplesReportRefusals checks that the manual's commands that change a queue fail, and say why, if the server refuses them.
func TestShellExamplesReportRefusals(t *testing.T) {
	t.Parallel()
	testmode.NeedProgram(t, "curl")
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "mail-dead.ndjson"), []byte(`{"body": "hello"}`), 0o600); err != nil {
		t.Fatal(err)
	}
	reason := regexp.MustCompile(`(?m)^(curl: \(22\) |qserver: .*(slave|login))`)
	refusing := startRefusingServers(t)
	// The CLI would log in with this file, which a client on another machine does not have.
	if err := os.Remove(filepath.Join(refusing["password"].Dir, "token")); err != nil {
		t.Fatal(err)
	}
	for page, markers := range map[string][]string{
		"docs/dashboard.md": {"@mail-dead.ndjson"},
		"docs/http.md":      {"/sms/messages", "/sms/take", "/sms/ack", `"tenant42"`, `"unique"`, "-X DELETE", "-X PATCH", "/actions"},
		"docs/recurring.md": {"-X PUT"},
	} {
		for _, marker := range markers {
			line := shellLine(t, page, marker)
			for name, s := range refusing {
				cmd := harness.BoundedCommand(t, "sh", "-c", strings.NewReplacer("11211", s.Port(), "1978", s.HTTPPort()).Replace(line))
				cmd.Dir = dir
				cmd.Env = append(harness.Environ(), "PATH="+filepath.Dir(harness.Binary(t))+":"+os.Getenv("PATH"), "QSERVER_ADMIN="+s.HTTP)
				out, err := cmd.CombinedOutput()
				if err == nil || !reason.Match(out) {
					t.Errorf("%s: %s: got %v and %.300q, want the refusal as a failure", name, line, err, out)
				}
			}
		}
	}
}

// shellLine returns the first command in a page's examples that contains marker, without its prompt.
func shellLine(t *testing.T, page, marker string) string {
	t.Helper()
	blocks := harness.CodeBlocks(t, "../../"+page)
	text := blocks[harness.BlockIndex(t, blocks, marker)].Text
	lines := strings.Split(strings.ReplaceAll(text, "\\\n", ""), "\n")
	i := slices.IndexFunc(lines, func(line string) bool { return strings.Contains(line, marker) })
	return strings.TrimPrefix(lines[i], "$ ")
}
