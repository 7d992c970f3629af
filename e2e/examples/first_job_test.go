//go:build e2e

package examples

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	qserver "qserver/clients/go"
	"qserver/e2e/support/harness"
	"qserver/e2e/support/testmode"
)

// firstJob is the body that each program enqueues to the queue mail, and prints when it runs the job.
const firstJob = "ann@example.com"

// TestFirstJobOfLibraries runs the manual's example for each plain library, or else the calls that the manual names.
func TestFirstJobOfLibraries(t *testing.T) {
	t.Parallel()
	type program func(t *testing.T, port string) []string
	example := func(page, marker string) program {
		return func(t *testing.T, port string) []string { return harness.ExampleCommand(t, port, page, marker) }
	}
	python := func(library string) program {
		return func(t *testing.T, port string) []string {
			return []string{harness.NeedPython(t, library), "testdata/first_job.py", library, port}
		}
	}

	const others = "docs/other-clients.md"
	for name, command := range map[string]program{
		"gomemcache":              example(others, "gomemcache"),
		"PHP Memcached":           example("README.md", "new Memcached("),
		"PHP Memcache":            example(others, "new Memcache("),
		"pymemcache":              example("docs/clients.md", "pymemcache"),
		"pylibmc":                 python("pylibmc"),
		"python-memcached":        python("python-memcached"),
		"Dalli":                   example(others, "Dalli"),
		"memjs":                   example(others, "memjs"),
		"Cache::Memcached":        example(others, "use Cache::Memcached;"),
		"Cache::Memcached::Fast":  example(others, "use Cache::Memcached::Fast;"),
		"Memcached::libmemcached": example(others, "use Memcached::libmemcached;"),
		"node memcached": func(t *testing.T, port string) []string {
			return append(harness.NeedNode(t, "memcached"), "testdata/first_job.js", port)
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := startServer(t)
			printed := mustRun(t, s, command(t, s.Port()))
			awaitFirstJob(t, s, func() string { return printed })
		})
	}
}

// TestFirstJobOfPackages enqueues with each package in the checkout, and runs its qserver-worker.
func TestFirstJobOfPackages(t *testing.T) {
	t.Parallel()
	const clients = "../../clients/"
	for _, tt := range []struct {
		name            string
		interpreter     []string
		enqueue, worker []string // the interpreter's arguments
		file, handler   string
	}{{
		name:        "node",
		interpreter: []string{"node"},
		enqueue:     []string{"-e", `new (require("` + clients + `node").Client)().enqueue("mail", process.argv[1])`},
		worker:      []string{clients + "node/bin/qserver-worker.js"},
		file:        "mail.mjs",
		handler:     `export function work(job) { console.log(String(job.body)); }`,
	}, {
		name:        "php",
		interpreter: []string{"php"},
		enqueue:     []string{"-r", `require "` + clients + `php/autoload.php"; (new Qserver\Client())->enqueue("mail", $argv[1]);`},
		worker:      []string{clients + "php/bin/qserver-worker"},
		file:        "mail.php",
		handler:     `<?php return function (Qserver\Job $job): void { echo "$job->body\n"; };`,
	}, {
		name:        "python",
		interpreter: []string{"env", "PYTHONPATH=" + clients + "python", "python3", "-Bu"},
		enqueue:     []string{"-c", `import qserver, sys; qserver.Client().enqueue("mail", sys.argv[1])`},
		worker:      []string{"-c", "from qserver.cli import main; main()"},
		file:        "mail.py",
		handler:     `def work(job): print(job.body)`,
	}, {
		name:        "ruby",
		interpreter: []string{"ruby", "-I", clients + "ruby/lib"},
		enqueue:     []string{"-rqserver", "-e", `Qserver::Client.new.enqueue("mail", ARGV[0])`},
		worker:      []string{clients + "ruby/exe/qserver-worker"},
		file:        "mail.rb",
		handler:     `def work(job) = warn(job.body)`,
	}} {
		t.Run(tt.name, func(t *testing.T) {
			t.Parallel()
			testmode.NeedProgram(t, tt.interpreter[0])
			handler := filepath.Join(t.TempDir(), tt.file)
			if err := os.WriteFile(handler, []byte(tt.handler), 0o600); err != nil {
				t.Fatal(err)
			}

			s := startServer(t)
			mustRun(t, s, slices.Concat(tt.interpreter, tt.enqueue, []string{firstJob}))

			cmd := exec.Command(tt.interpreter[0], slices.Concat(tt.interpreter[1:], tt.worker, []string{handler, "mail"})...)
			cmd.Env = environFor(s)
			awaitFirstJob(t, s, harness.SpawnGroup(t, cmd).Output)
		})
	}
}

func TestFirstJobOfGoPackage(t *testing.T) {
	t.Parallel()
	s := startServer(t)
	client, err := qserver.NewClient(urlOf(s))
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	if _, err := client.Enqueue(t.Context(), qserver.Message{Queue: "mail", Body: []byte(firstJob)}); err != nil {
		t.Fatal(err)
	}

	ctx, stop := context.WithTimeout(t.Context(), harness.Timeout)
	defer stop()
	var body string
	worker := qserver.Worker{Client: client, Queues: []string{"mail"}, Handler: func(_ context.Context, job *qserver.Job) error {
		body = string(job.Body)
		stop()
		return nil
	}}
	if err := worker.Run(ctx); err != nil {
		t.Fatal(err)
	}
	awaitFirstJob(t, s, func() string { return body })
}

// startServer starts a server without fsync, because the examples keep their libraries' default timeouts.
func startServer(t *testing.T) *harness.Process {
	return harness.StartProgram(t, harness.Binary(t), "-sync", "never")
}

func urlOf(s *harness.Process) string { return "qserver://" + s.Addr + "?timeout=50" }

func environFor(s *harness.Process) []string {
	return append(harness.Environ(), "QSERVER_URL="+urlOf(s))
}

// mustRun runs a client of s to its end, and returns what it has printed.
func mustRun(t *testing.T, s *harness.Process, command []string) string {
	t.Helper()
	cmd := harness.BoundedCommand(t, command[0], command[1:]...)
	cmd.Env = environFor(s)
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%q: %v\n%s", command, err, out)
	}
	return string(out)
}

// awaitFirstJob waits until a worker has printed the job once, and the server has counted one ack.
func awaitFirstJob(t *testing.T, s *harness.Process, printed func() string) {
	t.Helper()
	harness.Await(t, "the job and its ack", func() error {
		acks := s.API(t, "GET queues/mail", nil)["acked_total"]
		if out := printed(); strings.Count(out, firstJob) != 1 || acks != 1.0 {
			return fmt.Errorf("got %v acks and the output %q, want one ack and %s once", acks, out, firstJob)
		}
		return nil
	})
}
