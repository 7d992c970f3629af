//go:build e2e

package workers

import (
	"os/exec"
	"path/filepath"
	"regexp"
	"testing"

	"qserver/internal/harness"
)

// TestRails runs the Minitest suites in testdata/ruby in the generated application.
func TestRails(t *testing.T) {
	t.Parallel()
	suites := map[string][]string{
		"active job":  {"bin/rails", "runner", "../active_job_test.rb"},
		"format 3":    {"bin/rails", "runner", "../old_format_test.rb"},
		"application": {"ruby", "../application_test.rb"},
	}
	for _, env := range railsEnvironments {
		for name, argv := range suites {
			t.Run(string(env)+"/"+name, func(t *testing.T) {
				t.Parallel()
				flags := []string{"-sync", "never"}
				if name == "format 3" {
					flags = append(flags, "-max-format", "3")
				}
				s := harness.StartProgram(t, harness.Binary(t), flags...)
				cmd := railsCommand(t, env, patientURL(s.Addr), argv[0], argv[1:]...)
				cmd.Env = append(cmd.Env, "TEST_HTTP="+s.HTTP, "DATABASE_URL=sqlite3:"+filepath.Join(t.TempDir(), "shop.db"))
				runMinitest(t, cmd)
			})
		}
	}
}

func TestRubyURLs(t *testing.T) {
	t.Parallel()
	runMinitest(t, rubyCommand(t, harness.Stable, "", "ruby", "url_test.rb"))
}

func TestRubyClient(t *testing.T) { runRubySuite(t, "client_test.rb") }
func TestRubyWorker(t *testing.T) { runRubySuite(t, "worker_test.rb") }

func runRubySuite(t *testing.T, file string) {
	t.Parallel()
	s := harness.StartProgram(t, harness.Binary(t), "-sync", "never", "-allow-flush-all")
	cmd := rubyCommand(t, harness.Stable, patientURL(s.Addr), "ruby", file)
	cmd.Env = append(cmd.Env, "TEST_HTTP="+s.HTTP)
	runMinitest(t, cmd)
}

var minitestPassed = regexp.MustCompile(`(?m)^[1-9]\d* runs, \d+ assertions, 0 failures, 0 errors.*`)

func runMinitest(t *testing.T, cmd *exec.Cmd) {
	t.Helper()
	root, err := filepath.Abs("../..")
	if err != nil {
		t.Fatal(err)
	}
	cmd.Env = append(cmd.Env, "TEST_SCRIPTS="+root+"/scripts/clients", "TEST_URLS="+root+"/clients/testdata/urls.json")
	if out, err := cmd.CombinedOutput(); err != nil || !minitestPassed.Match(out) {
		t.Errorf("%v\n%s", err, out)
	} else {
		t.Logf("%s", minitestPassed.Find(out))
	}
}
