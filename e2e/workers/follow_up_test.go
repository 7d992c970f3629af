//go:build e2e

package workers

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"qserver/internal/testsupport/harness"
)

// documentedBlock returns the page's only code block that contains text.
func documentedBlock(t *testing.T, page, text string) string {
	t.Helper()
	var found []string
	for _, block := range harness.CodeBlocks(t, "../../docs/"+page) {
		if strings.Contains(block.Text, text) {
			found = append(found, block.Text)
		}
	}

	if len(found) != 1 {
		t.Fatalf("%s has %d code blocks with %q, want 1", page, len(found), text)
	}
	return found[0]
}

// TestFollowUpJob runs the recipe of docs/work.md while its first node is down.
func TestFollowUpJob(t *testing.T) {
	t.Parallel()
	production := harness.StartProduction(t)
	nodes := append(production.Followers(), production.Leader())
	nodes[0].Kill()
	server := nodes[1]

	localize := strings.NewReplacer(
		"q1,q2,q3", nodes[0].Addr+","+nodes[1].Addr+","+nodes[2].Addr,
		"q1:1978", nodes[0].HTTP,
		"q2:1978", nodes[1].HTTP,
		"q3:1978", nodes[2].HTTP,
		":TOKEN", ":"+production.Password("app"),
		"=TOKEN", "="+production.Password("app"),
		"/etc/qserver/ca.pem", production.CA,
	).Replace
	script := localize(documentedBlock(t, "work.md", "for node in"))
	variables := localize(documentedBlock(t, "work.md", "QSERVER_TOKEN="))

	// The script runs twice, as it would in a retry.
	const twice = `body=$(cat); for run in 1 2; do printf %s "$body" | sh -c "$0" || exit 65; done`
	cmd := exec.Command(harness.Binary(t), "work", "signups", "--", "sh", "-c", twice, script)
	cmd.Env = append(harness.Environ(), strings.Fields(variables)...)
	cmd.Env = append(cmd.Env, "PATH="+filepath.Dir(harness.Binary(t))+":"+os.Getenv("PATH"))
	harness.SpawnGroup(t, cmd)

	server.MustRun(t, "put", "signups", "ann@example.com")
	harness.Eventually(t, "the job's result", func() bool { return server.State(t, "signups").Items == 0 })
	if dead := server.State(t, "signups").Dead; dead != 0 {
		t.Fatalf("signups has %d dead letters, want 0", dead)
	}
	if got := server.State(t, "mail").Items; got != 1 {
		t.Fatalf("mail has %d jobs, want 1", got)
	}
	server.Connect(t).WantTaken("mail", "ann@example.com")
}
