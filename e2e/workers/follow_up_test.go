//go:build e2e

package workers

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"qserver/e2e/support/harness"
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

// loopRecipe is how the manual of 1.6 enqueues a follow-up job. Its variables are in loopVariables.
const (
	loopRecipe = `set -e
address=$(cat)
for node in q1:1978 q2:1978 q3:1978; do
    printf %s "$address" | qserver put mail -admin "$node" -dedup "signup-$QSERVER_JOB_ID" && exit 0
done
exit 1`
	loopVariables = "QSERVER_TOKEN=TOKEN QSERVER_ADMIN_CA=/etc/qserver/ca.pem"
)

// TestFollowUpJob runs the recipes of docs/work.md and of 1.6 while their first node is down.
func TestFollowUpJob(t *testing.T) {
	t.Parallel()
	production := harness.StartProduction(t)
	nodes := append(production.Followers(), production.Leader())
	nodes[0].Kill()

	localize := strings.NewReplacer(
		"q1:1978", nodes[0].HTTP,
		"q2:1978", nodes[1].HTTP,
		"q3:1978", nodes[2].HTTP,
		"=TOKEN", "="+production.Password("app"),
		"/etc/qserver/ca.pem", production.CA,
	).Replace
	url := "QSERVER_URL=" + production.URL("app", nodes[0].Addr, nodes[1].Addr, nodes[2].Addr)

	runFollowUp(t, nodes[1], "shop.", documentedBlock(t, "work.md", "-follow-up"), url+"&prefix=shop.")
	runFollowUp(t, nodes[1], "", localize(loopRecipe), url+" "+localize(loopVariables))

	// A list on the HTTP port does what that loop did.
	const listRecipe = "qserver put list.mail -admin https://q1:1978,q2:1978,q3:1978 -dedup signup"
	runFollowUp(t, nodes[1], "list.", localize(listRecipe), url+"&prefix=list. "+localize(loopVariables))
}

// runFollowUp runs script as a job of the queue signups, and checks that it enqueues one job in mail. prefix is that of
// the URL in variables.
func runFollowUp(t *testing.T, server *harness.Process, prefix, script, variables string) {
	t.Helper()
	signups, mail := prefix+"signups", prefix+"mail"

	// The script runs twice, as it would in a retry.
	const twice = `body=$(cat); for run in 1 2; do printf %s "$body" | sh -c "$0" || exit 65; done`
	cmd := exec.Command(harness.Binary(t), "work", "signups", "--", "sh", "-c", twice, script)
	cmd.Env = append(harness.Environ(), strings.Fields(variables)...)
	cmd.Env = append(cmd.Env, "PATH="+filepath.Dir(harness.Binary(t))+":"+os.Getenv("PATH"))
	harness.SpawnGroup(t, cmd)

	server.MustRun(t, "put", signups, "ann@example.com")
	harness.Eventually(t, "the job's result", func() bool { return server.State(t, signups).Items == 0 })
	if dead := server.State(t, signups).Dead; dead != 0 {
		t.Fatalf("signups has %d dead letters, want 0", dead)
	}
	if got := server.State(t, mail).Items; got != 1 {
		t.Fatalf("mail has %d jobs, want 1", got)
	}
	server.Connect(t).WantTaken(mail, "ann@example.com")
}
