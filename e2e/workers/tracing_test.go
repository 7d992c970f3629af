//go:build e2e

package workers

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"syscall"
	"testing"

	"qserver/e2e/support/harness"
	"qserver/e2e/support/testmode"
)

// tracedApp is a copy of testdata/tracing with the examples of docs/tracing.md, and its own server and collector.
type tracedApp struct {
	dir       string
	env       []string
	command   string // the page's, which starts a Node worker
	collector *collector
}

func newTracedApp(t *testing.T) *tracedApp {
	app := &tracedApp{dir: t.TempDir(), collector: startCollector(t)}
	if err := os.CopyFS(app.dir, os.DirFS("testdata/tracing")); err != nil {
		t.Fatal(err)
	}
	for _, block := range harness.CodeBlocks(t, "../../docs/tracing.md") {
		if block.Language == "sh" {
			app.command = block.Text
		} else if err := os.WriteFile(filepath.Join(app.dir, block.File), []byte(block.Text), 0o600); err != nil {
			t.Fatal(err)
		}
	}

	server := harness.StartProgram(t, harness.Binary(t))
	app.env = append(harness.Environ(), "QSERVER_URL="+patientURL(server.Addr), "no_proxy=127.0.0.1",
		"OTEL_EXPORTER_OTLP_ENDPOINT=http://"+app.collector.address,
		"SENTRY_DSN=http://0123456789abcdef0123456789abcdef@"+app.collector.address+"/1")
	return app
}

func (a *tracedApp) start(t *testing.T, argv ...string) *harness.Process {
	cmd := exec.Command(argv[0], argv[1:]...)
	cmd.Dir, cmd.Env = a.dir, a.env
	return harness.SpawnGroup(t, cmd)
}

// check runs a producer and then a worker, and compares what the collector received. The producer enqueues one job outside a span,
// and then its arguments in the span "request", with Sentry's baggage.
func (a *tracedApp) check(t *testing.T, producer, worker []string, wantEvents []errorEvent) {
	bodies := []string{"succeed", "later", "permanent", "bare", "tagged", "untagged"}
	a.start(t, slices.Concat(producer, bodies)...).WantExit(0)

	running := a.start(t, worker...)
	harness.Eventually(t, "every job has a span", func() bool {
		return len(a.collector.spansNamed("process mail")) > len(bodies) || !running.Running()
	})
	a.stopAndCompare(t, running, wantEvents)

	requests := a.collector.spansNamed("request")
	if len(requests) != 1 {
		t.Fatalf("the producer's spans are %v, want one", requests)
	}
	var children, roots int
	var failures []string
	for _, span := range a.collector.spansNamed("process mail") {
		if span.Status.Message != "" {
			failures = append(failures, span.Status.Message)
		}
		if span.TraceID == requests[0].TraceID && span.ParentSpanID == requests[0].SpanID {
			children++
		} else if span.ParentSpanID == "" {
			roots++
		}
	}
	if children != len(bodies) || roots != 1 {
		t.Errorf("%d spans are children of the producer's and %d have no parent, want %d and 1", children, roots, len(bodies))
	}
	if len(failures) != len(wantEvents) {
		t.Errorf("the spans have the errors %q, want %d, and none for RetryLater", failures, len(wantEvents))
	}
}

// stopAndCompare stops a worker that has started its last job. Surplus events arrive before it exits.
func (a *tracedApp) stopAndCompare(t *testing.T, worker *harness.Process, want []errorEvent) {
	harness.Eventually(t, "every failure has an event", func() bool { return len(a.collector.errorEvents()) >= len(want) || !worker.Running() })
	worker.Signal(syscall.SIGTERM)
	worker.WantExit(0)

	if got := a.collector.errorEvents(); !slices.Equal(got, want) {
		t.Errorf("Sentry received %q, want %q", got, want)
	}
}

var (
	isolatedEvents = []errorEvent{{"bare", ""}, {"permanent", ""}, {"tagged", "ann"}, {"untagged", ""}}
	// Without a scope for each job, the tag stays.
	sharedEvents = []errorEvent{{"bare", ""}, {"permanent", ""}, {"tagged", "ann"}, {"untagged", "ann"}}
)

func newTracedPythonApp(t *testing.T) (app *tracedApp, python string) {
	python = servicesProgram(t, "python")
	app = newTracedApp(t)
	app.env = append(app.env, "PYTHONPATH="+filepath.Join(harness.PythonApp(t, harness.Stable, "testdata/python"), "site"))
	return app, python
}

func TestPythonTracing(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		name, arguments string // of Worker
		want            []errorEvent
		basic           bool
	}{
		{"thread", `mail.work, "mail"`, isolatedEvents, true},
		{"process", `mail.work, "mail", timeout=600`, isolatedEvents, false},
		{"async", `mail.work_async, "mail"`, isolatedEvents, false},
		{"unwrapped thread", `mail.work_unreported, "mail"`, sharedEvents, false},
		{"unwrapped process", `mail.work_unreported, "mail", timeout=600`, sharedEvents, true},
	} {
		t.Run(tt.name, func(t *testing.T) {
			if !tt.basic {
				testmode.NeedFull(t)
			}
			t.Parallel()
			app, python := newTracedPythonApp(t)
			worker := "import mail, qserver; qserver.Worker(" + tt.arguments + ").run()"
			app.check(t, []string{python, "mail.py"}, []string{python, "-c", worker}, tt.want)
		})
	}
}

func TestCeleryReportsToSentry(t *testing.T) {
	t.Parallel()
	app, python := newTracedPythonApp(t)
	app.start(t, python, "shop.py", "later", "tagged", "untagged", "succeed").WantExit(0)

	worker := app.start(t, python, "-m", "celery", "-A", "shop", "worker", "-c", "1", "-l", "info", "--without-mingle")
	if _, ok := worker.Line("succeeded in"); !ok {
		t.Fatal("the last task did not run")
	}
	app.stopAndCompare(t, worker, []errorEvent{{"tagged", "ann"}, {"untagged", ""}})
}

func TestNodeTracing(t *testing.T) {
	t.Parallel()
	tools, installed := filepath.Join(harness.ToolsDir(), "node_modules"), filepath.Join(nodeCommand(t, "node").Dir, "node_modules")
	harness.Need(t, "the tracing SDKs", "-d", filepath.Join(tools, "@sentry/node"), "test")
	app := newTracedApp(t)

	modules := filepath.Join(app.dir, "node_modules")
	if err := os.Mkdir(modules, 0o700); err != nil {
		t.Fatal(err)
	}
	for name, from := range map[string]string{"qserver": installed, ".bin": installed, "@sentry": tools, "@opentelemetry": tools} {
		if err := os.Symlink(filepath.Join(from, name), filepath.Join(modules, name)); err != nil {
			t.Fatal(err)
		}
	}

	app.check(t, []string{"node", "producer.mjs"}, []string{"sh", "-c", "exec env " + app.command}, isolatedEvents)
}
