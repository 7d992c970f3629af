//go:build e2e

package workers

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"testing"

	"qserver/internal/harness"
)

var railsEnvironments = []harness.Environment{harness.Stable, harness.Newest}

func init() {
	register(subject{
		name: "ruby",
		worker: func(t *testing.T, o workerOptions) *exec.Cmd {
			return rubyCommand(t, harness.Stable, "", "gems/bin/qserver-worker", o.args("handler.rb")...)
		},
		producer: func(t *testing.T, url string) *exec.Cmd {
			return rubyCommand(t, harness.Stable, url, "ruby", "producer.rb")
		},
	})
	for _, env := range railsEnvironments {
		register(subject{
			name:      "rails-" + string(env),
			framework: true,
			worker: func(t *testing.T, o workerOptions) *exec.Cmd {
				return railsCommand(t, env, "", "bundle", append([]string{"exec", "qserver-worker"}, o.args("config/environment.rb")...)...)
			},
			producer: func(t *testing.T, url string) *exec.Cmd {
				return railsCommand(t, env, url, "bin/rails", "runner", "../producer.rb")
			},
		})
	}
}

var rubyInstalls sync.Map // the func() error that installs each environment's applications

// rubyCommand runs a program in a copy of testdata/ruby with the gem installed, and with url as QSERVER_URL.
func rubyCommand(t *testing.T, env harness.Environment, url, program string, args ...string) *exec.Cmd {
	t.Helper()
	gem := harness.Package(t, "ruby")
	dir := filepath.Join(filepath.Dir(gem), "app-"+string(env))
	command := func(argv []string) *exec.Cmd {
		cmd := exec.Command(argv[0], argv[1:]...)
		cmd.Dir = dir
		cmd.Env = append(harness.Environ(), "GEM_HOME="+filepath.Join(dir, "gems"), "QSERVER_URL="+url)
		return cmd
	}
	scripts, err := filepath.Abs("../../scripts/clients")
	if err != nil {
		t.Fatal(err)
	}
	installer := command(env.Argv(t, "sh", "install.sh", gem, scripts))
	install, _ := rubyInstalls.LoadOrStore(env, sync.OnceValue(func() error {
		if err := os.CopyFS(dir, os.DirFS("testdata/ruby")); err != nil {
			return err
		}
		if out, err := installer.CombinedOutput(); err != nil {
			return fmt.Errorf("install.sh: %w\n%s", err, out)
		}
		return nil
	}))
	if err := install.(func() error)(); err != nil {
		t.Fatal(err)
	}
	return command(env.Argv(t, program, args...))
}

// railsCommand runs a program in the generated application, in production.
func railsCommand(t *testing.T, env harness.Environment, url, program string, args ...string) *exec.Cmd {
	t.Helper()
	cmd := rubyCommand(t, env, url, program, args...)
	cmd.Dir = filepath.Join(cmd.Dir, "shop")
	cmd.Env = append(cmd.Env, "RAILS_ENV=production", "RAILS_LOG_LEVEL=warn", "DATABASE_URL=sqlite3::memory:")
	return cmd
}
