//go:build e2e

package workers

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"qserver/e2e/support/harness"
	"qserver/e2e/support/testmode"
)

const rubyPackage = "../../clients/ruby"

// TestRails runs workers and web servers in the generated application.
func TestRails(t *testing.T) {
	t.Parallel()
	for _, env := range railsEnvironments {
		t.Run(string(env), func(t *testing.T) {
			if env.Repeats(harness.Stable) {
				testmode.NeedFull(t)
			}
			t.Parallel()
			s := harness.StartProgram(t, harness.Binary(t), "-sync", "never")
			cmd := railsCommand(t, env, patientURL(s.Addr), "ruby", "../application_test.rb")
			cmd.Env = append(cmd.Env, "TEST_HTTP="+s.HTTP, "DATABASE_URL=sqlite3:"+filepath.Join(t.TempDir(), "shop.db"))
			runMinitest(t, cmd)
		})
	}
}

var bootsRails = regexp.MustCompile(`small_application|files_case`)

// TestRubyPackage runs the gem's own tests. Those that boot Rails run with each version of it.
func TestRubyPackage(t *testing.T) {
	t.Parallel()
	files, _ := filepath.Glob(rubyPackage + "/test/*_test.rb")
	if len(files) == 0 {
		t.Fatal("the gem has no tests")
	}
	for _, file := range files {
		source, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		name := strings.TrimSuffix(filepath.Base(file), "_test.rb")
		for _, env := range railsEnvironments {
			if name != "client" && (env == harness.Stable || bootsRails.Match(source)) {
				t.Run(string(env)+"/"+name, func(t *testing.T) {
					if env.Repeats(harness.Stable) {
						testmode.NeedFull(t)
					}
					t.Parallel()
					rakeTest(t, env, name, fugit(t))
				})
			}
		}
	}
}

func TestRubyClient(t *testing.T) {
	t.Parallel()
	rakeTest(t, harness.Stable, "client")
}

func rakeTest(t *testing.T, env harness.Environment, name string, variables ...string) {
	t.Helper()
	argv := env.Argv(t, "rake", "test", "TEST=test/"+name+"_test.rb", "QSERVER_BIN="+harness.Binary(t))
	cmd := exec.Command(argv[0], argv[1:]...)
	cmd.Dir, cmd.Env = rubyPackage, append(harness.Environ(), variables...)
	runMinitest(t, cmd)
}

var minitestPassed = regexp.MustCompile(`(?m)^[1-9]\d* runs, \d+ assertions, 0 failures, 0 errors.*`)

func runMinitest(t *testing.T, cmd *exec.Cmd) {
	t.Helper()
	root, err := filepath.Abs("../..")
	if err != nil {
		t.Fatal(err)
	}
	cmd.Env = append(cmd.Env, "TEST_HELPERS="+root+"/clients/ruby/test")
	out := harness.RunSuite(t, cmd)
	if !minitestPassed.MatchString(out) {
		t.Fatal(out)
	}
	t.Log(minitestPassed.FindString(out))
}
