//go:build e2e

package workers

import (
	"cmp"
	"os/exec"
	"path/filepath"
	"strconv"
	"testing"

	"qserver/e2e/support/harness"
)

var railsEnvironments = []harness.Environment{harness.Stable, harness.Newest}

func init() {
	register(subject{
		name: "ruby",
		kind: onRuby,
		worker: func(t *testing.T, o workerOptions) *exec.Cmd {
			if o.shutdownTimeout != 0 {
				args := []string{"embedded.rb", strconv.Itoa(cmp.Or(o.lease, 30)), strconv.Itoa(o.shutdownTimeout)}
				return rubyCommand(t, harness.Stable, o.url, "ruby", append(args, o.queues...)...)
			}
			return rubyCommand(t, harness.Stable, "", "gems/bin/qserver-worker", o.args("handler.rb")...)
		},
		producer: func(t testing.TB, url string) *exec.Cmd {
			return rubyCommand(t, harness.Stable, url, "ruby", "producer.rb")
		},
	})
	for _, env := range railsEnvironments {
		register(subject{
			name:      "rails-" + string(env),
			kind:      onRails,
			framework: true,
			env:       env,
			worker: func(t *testing.T, o workerOptions) *exec.Cmd {
				args := append([]string{"exec", "qserver-worker"}, o.args("config/environment.rb")...)
				return withLazyLoading(railsCommand(t, env, "", "bundle", args...))
			},
			producer: func(t testing.TB, url string) *exec.Cmd {
				return withLazyLoading(railsCommand(t, env, url, "bin/rails", "runner", "../producer.rb"))
			},
		})
	}
}

// rubyCommand runs a program in a copy of testdata/ruby with the gem installed, and with url as QSERVER_URL.
func rubyCommand(t testing.TB, env harness.Environment, url, program string, args ...string) *exec.Cmd {
	t.Helper()
	argv := env.Argv(t, program, args...)
	cmd := exec.Command(argv[0], argv[1:]...)
	cmd.Dir = harness.RubyApp(t, env, "testdata/ruby")
	cmd.Env = append(harness.Environ(), "GEM_HOME="+filepath.Join(cmd.Dir, "gems"), "QSERVER_URL="+url)
	return cmd
}

// railsCommand runs a program in the generated application, in production.
func railsCommand(t testing.TB, env harness.Environment, url, program string, args ...string) *exec.Cmd {
	t.Helper()
	cmd := rubyCommand(t, env, url, program, args...)
	cmd.Dir = filepath.Join(cmd.Dir, "shop")
	cmd.Env = append(cmd.Env, "RAILS_ENV=production", "RAILS_LOG_LEVEL=warn", "DATABASE_URL=sqlite3::memory:")
	return cmd
}

// withLazyLoading makes a railsCommand load only the classes that it uses, which halves its boot time. The conformance scenarios
// boot the application about a hundred times. TestRails and TestRailsSupervisor cover eager loading.
func withLazyLoading(cmd *exec.Cmd) *exec.Cmd {
	cmd.Env = append(cmd.Env, "TEST_LAZY_LOAD=1")
	return cmd
}
