//go:build e2e

package workers

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"qserver/e2e/support/harness"
	"qserver/e2e/support/testmode"
)

var pythonEnvironments = []harness.Environment{harness.Stable, harness.Newest}

func init() {
	register(subject{
		name: "python",
		kind: onPython,
		worker: func(t *testing.T, o workerOptions) *exec.Cmd {
			return pythonCommand(t, harness.Stable, "", append([]string{"site/bin/qserver-worker"}, o.args("handler.py")...)...)
		},
		producer: func(t testing.TB, url string) *exec.Cmd { return pythonCommand(t, harness.Stable, url, "producer.py") },
	})
	for _, env := range pythonEnvironments {
		register(subject{
			name:      "celery-" + string(env),
			kind:      onCelery,
			framework: true,
			env:       env,
			worker:    func(t *testing.T, o workerOptions) *exec.Cmd { return celeryWorker(t, env, o) },
			producer:  func(t testing.TB, url string) *exec.Cmd { return pythonCommand(t, env, url, "producer.py", "celery") },
			lacks:     map[feature]string{groupSignal: "Celery's prefork children exit on SIGTERM"},
		})
	}
}

// pythonCommand runs Python in the application, with url as QSERVER_URL.
func pythonCommand(t testing.TB, env harness.Environment, url string, args ...string) *exec.Cmd {
	t.Helper()
	argv := append(env.Argv(t, "python3"), args...)
	cmd := exec.Command(argv[0], argv[1:]...)
	cmd.Dir = harness.PythonApp(t, env, "testdata/python")
	cmd.Env = append(harness.Environ(), "PYTHONPATH="+filepath.Join(cmd.Dir, "site"), "QSERVER_URL="+url)
	return cmd
}

func celeryWorker(t *testing.T, env harness.Environment, o workerOptions) *exec.Cmd {
	cmd := pythonCommand(t, env, o.url, "-m", "celery", "-A", "tasks", "worker", "-Q", strings.Join(o.queues, ","), "-c", fmt.Sprint(max(o.concurrency, 1)))
	if o.timeout != 0 {
		cmd.Args = append(cmd.Args, fmt.Sprint("--time-limit=", o.timeout))
	}
	options := map[string]any{"queue_order_strategy": "priority", "name": o.name}
	for name, seconds := range map[string]int{"lease": o.lease, "backoff": o.backoff} {
		if seconds != 0 {
			options[name] = seconds
		}
	}
	text, err := json.Marshal(options)
	if err != nil {
		t.Fatal(err)
	}
	cmd.Env = append(cmd.Env, "TEST_OPTIONS="+string(text), fmt.Sprint("TEST_RETRY=", o.retry))
	return cmd
}

// With TLS 1.3, the refusal arrives after the handshake, where it resembles a broken connection.
func TestExpiredClientCertificateStopsPython(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	ca := harness.NewAuthority(t, dir, "ca")
	cert, key := ca.Issue(t, dir, "node", 2)
	s := harness.StartProgram(t, harness.Binary(t), "-tls-cert", cert, "-tls-key", key, "-tls-ca", ca.File)
	lenient := harness.StartProgram(t, harness.Binary(t), "-tls-cert", cert, "-tls-key", key)
	urlFor := func(hosts string, validity time.Duration) string {
		cert, key := ca.IssueUntil(t, dir, "client", 3, time.Now().Add(validity))
		return fmt.Sprintf("qserver://%s?ca=%s&cert=%s&key=%s&retry=0&timeout=100", hosts, ca.File, cert, key)
	}
	celery := startCeleryWorker(t, urlFor(s.Addr, time.Hour))
	url := urlFor(s.Addr, -time.Hour) // replaces Celery's files too
	caller := fmt.Sprintf("qserver://%s?ca=%s&cert=%s&key=%s", s.Addr, ca.File, cert, key)
	runCelery(t, caller, "call", "tasks.persistent", "--args", `["fail now"]`) // its retry needs a new connection
	plain := harness.SpawnGroup(t, pythonCommand(t, harness.Stable, url, "site/bin/qserver-worker", "handler.py", "jobs"))
	for _, worker := range []*harness.Process{plain, celery} {
		worker.WantExit(1)
		if !strings.Contains(worker.Output(), "refused the TLS client certificate") {
			t.Errorf("the worker did not give the reason:\n%s", worker.Output())
		}
	}

	// A producer treats the refusal as an outage, and tries the next host.
	const producer = `import qserver, sys, unittest
unittest.TestCase().assertRaisesRegex(qserver.Unavailable, "client certificate", qserver.Client().enqueue, "jobs", "")
qserver.Client(sys.argv[1]).enqueue("jobs", "")`
	runUnittest(t, pythonCommand(t, harness.Stable, url, "-c", producer, urlFor(s.Addr+","+lenient.Addr, -time.Hour)))
}

// TestPython runs each module of the package's unit tests against the installed wheel.
func TestPython(t *testing.T) {
	t.Parallel()
	modules, _ := filepath.Glob("../../clients/python/tests/test_*.py")
	if len(modules) == 0 {
		t.Fatal("the package has no tests")
	}
	clients := t.TempDir() // a copy without the package's source
	for _, dir := range []string{"python/tests", "testdata"} {
		if err := os.CopyFS(filepath.Join(clients, dir), os.DirFS("../../clients/"+dir)); err != nil {
			t.Fatal(err)
		}
	}
	for _, env := range pythonEnvironments {
		for _, module := range modules {
			name := strings.TrimSuffix(strings.TrimPrefix(filepath.Base(module), "test_"), ".py")
			requireListedClasses(t, module, name)
			suites, divided := pythonSuites[name][env]
			if !divided {
				suites = []string{name}
			}
			for _, suite := range suites {
				t.Run(string(env)+"/"+suite, func(t *testing.T) {
					repeatsStable := env.Repeats(harness.Stable) && runsOnStable(name, suite)
					if repeatsStable || slices.Contains(rarePools, suite) {
						testmode.NeedFull(t)
					}
					t.Parallel()
					cmd := pythonCommand(t, env, "", "-m", "unittest", "tests.test_"+suite)
					cmd.Dir = filepath.Join(clients, "python")
					runUnittest(t, cmd, "QSERVER_BIN="+harness.Binary(t))
				})
			}
		}
	}
}

// runsOnStable reports whether the stable environment runs a suite of a module.
func runsOnStable(module, suite string) bool {
	suites, divided := pythonSuites[module][harness.Stable]
	return !divided || slices.Contains(suites, suite)
}

var celeryPools = []string{"pools.Prefork", "pools.Solo", "pools.Threads", "pools.Gevent"}

// rarePools repeat the scenarios that CI runs with the other two pools.
var rarePools = []string{"pools.Solo", "pools.Gevent"}

// pythonSuites divides the slow modules into classes that run in parallel, or on only one environment.
var pythonSuites = map[string]map[harness.Environment][]string{
	"pools":   {harness.Stable: celeryPools, harness.Newest: celeryPools},
	"parts":   {harness.Newest: {"parts.ChangedPassword"}},
	"outages": {harness.Newest: {"outages.Producer"}},
	"events":  {harness.Stable: {}},
	"control": {
		harness.Stable: {"control.Control", "control.Prefork"},
		harness.Newest: {"control.Prefork", "control.Solo", "control.Threads", "control.Gevent"},
	},
}

// requireListedClasses fails if no environment runs one of a divided module's test classes.
func requireListedClasses(t *testing.T, module, name string) {
	t.Helper()
	suites := pythonSuites[name]
	if len(suites) < len(pythonEnvironments) {
		return
	}
	source, err := os.ReadFile(module)
	if err != nil {
		t.Fatal(err)
	}
	listed := slices.Concat(suites[harness.Stable], suites[harness.Newest], []string{name + ".Base"})
	for _, class := range regexp.MustCompile(`(?m)^class (\w+)\(`).FindAllStringSubmatch(string(source), -1) {
		if !slices.Contains(listed, name+"."+class[1]) {
			t.Fatalf("add %s.%s to pythonSuites", name, class[1])
		}
	}
}

// runUnittest runs Python tests with additional environment variables.
func runUnittest(t *testing.T, cmd *exec.Cmd, variables ...string) {
	t.Helper()
	cmd.Env = append(cmd.Env, variables...)
	harness.RunSuite(t, cmd)
}
