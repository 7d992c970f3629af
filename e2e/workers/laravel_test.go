//go:build e2e

package workers

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"qserver/internal/harness"
)

var laravelEnvironments = []harness.Environment{harness.Stable, harness.Newest}

func init() {
	for _, env := range laravelEnvironments {
		register(laravelSubject(env))
	}
}

func laravelSubject(env harness.Environment) subject {
	return subject{
		name:      "laravel-" + string(env),
		framework: true,
		worker: func(t *testing.T, o workerOptions) *exec.Cmd {
			cmd := artisan(t, env, "queue:work", "custom", "--sleep=0", "--queue="+strings.Join(o.queues, ","),
				fmt.Sprint("--timeout=", o.timeout), fmt.Sprint("--backoff=", o.backoff))
			if o.retry {
				cmd.Args = append(cmd.Args, "--tries=100")
			}
			if o.name != "" {
				cmd.Args = append(cmd.Args, "--name="+o.name)
			}
			cmd.Env = append(cmd.Env, "QSERVER_URL="+o.url, fmt.Sprint("LEASE=", o.lease))
			return cmd
		},
		producer: func(t *testing.T, url string) *exec.Cmd {
			cmd := artisan(t, env, "app:produce")
			cmd.Env = append(cmd.Env, "QSERVER_URL="+url)
			return cmd
		},
		lacks: map[feature]string{concurrency: "queue:work runs one job at a time"},
	}
}

// artisan returns a command of the application in testdata/laravel, which finds the package by auto-discovery.
func artisan(t testing.TB, env harness.Environment, args ...string) *exec.Cmd {
	argv := env.Argv(t, "php", "artisan")
	command := func(dir string, args ...string) *exec.Cmd {
		cmd := exec.Command(argv[0], argv[1:]...)
		cmd.Args, cmd.Dir, cmd.Env = append(cmd.Args, args...), dir, append(harness.Environ(), "QUEUE_CONNECTION=qserver")
		return cmd
	}
	return command(phpApp(t, "laravel-"+string(env), func(dir string) error {
		err := errors.Join(phpCopyPrograms(dir), os.CopyFS(dir, os.DirFS("testdata/laravel")), os.Mkdir(filepath.Join(dir, "bootstrap", "cache"), 0o755))
		if err != nil {
			return err
		}
		if out, err := command(dir, "package:discover").CombinedOutput(); err != nil {
			return fmt.Errorf("package:discover: %w\n%s", err, out)
		}
		return nil
	}), args...)
}
