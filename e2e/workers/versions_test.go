//go:build e2e

package workers

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"qserver/e2e/support/harness"
	"qserver/e2e/support/testmode"
)

func needRuntime(t *testing.T, name, program string) string {
	t.Helper()
	return harness.Need(t, name+" (which needs micromamba)", "-e", "0", filepath.Join(harness.ToolsDir(), "runtimes/"+name+"/bin/"+program))
}

// servicesProgram returns a program of the runtime that has FastAPI, pytest, the tracing SDKs, the database drivers and MySQL.
func servicesProgram(t testing.TB, name string) string {
	t.Helper()
	runtime := filepath.Join(harness.ToolsDir(), "runtimes/services")
	harness.Need(t, "the runtime services (which needs micromamba)", "-e", filepath.Join(runtime, "installed"), "test")
	return filepath.Join(runtime, "bin", name)
}

// TestNewestRuby runs the gem's own tests. It borrows Debian's pure-Ruby gems, which are not enough to boot Rails.
func TestNewestRuby(t *testing.T) {
	testmode.NeedFull(t)
	t.Parallel()
	ruby := needRuntime(t, "ruby-4", "ruby")
	harness.Stable.Argv(t, "ruby") // ends the test if the environment is missing
	gems := filepath.Join(harness.ToolsDir(), "env/stable/usr/share/rubygems-integration/all")
	files, _ := filepath.Glob(rubyPackage + "/test/*_test.rb")
	if len(files) == 0 {
		t.Fatal("the gem has no tests")
	}
	for _, file := range files {
		source, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		needsNokogiri := strings.Contains(string(source), `require "action_mailer"`) // a native gem
		if bootsRails.Match(source) || needsNokogiri {
			continue
		}
		name := strings.TrimSuffix(filepath.Base(file), "_test.rb")
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			cmd := exec.Command(ruby, file) // from the gem's directory, the path is the same
			if strings.Contains(string(source), `require "minitest/mock"`) {
				// Ruby's own minitest has no mocks, and Debian's would load a plugin of Rails.
				cmd = exec.Command(ruby, "-e", `gem "minitest", "< 6"; load ARGV.shift`, file, "--no-plugins")
			}
			// The final colon adds Ruby's own gems.
			cmd.Dir, cmd.Env = rubyPackage, append(harness.Environ(), "QSERVER_BIN="+harness.Binary(t), "GEM_PATH="+gems+":")
			runMinitest(t, cmd)
		})
	}
}
