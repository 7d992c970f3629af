//go:build e2e

package workers

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"

	"qserver/e2e/support/harness"
)

// passwdLine matches the command that Production.AddUser runs.
var passwdLine = regexp.MustCompile(`^qserver passwd -token -rights '([^']+)' users shop\n$`)

// permissionChecks has each framework's queue, and a test of the further features for which its page grants permissions.
var permissionChecks = map[string]struct {
	queue    string
	features func(c *trial, url string)
}{
	"rails":   {"default", (*trial).permittedInRails},
	"laravel": {"default", (*trial).permittedInLaravel},
	"symfony": {"json", (*trial).permittedInSymfony}, // stands for async, because it has a failure transport
	"celery":  {"celery", (*trial).permittedInCelery},
}

// maintenanceChecks has a command that needs the permission maintain, and text of its output. TestLaravel and
// TestCeleryPurgeInProduction clear the other frameworks' queues as app.
var maintenanceChecks = map[string]func(c *trial, appURL string) (command func(url string) *exec.Cmd, want string){
	"rails":   (*trial).maintenanceInRails,
	"symfony": (*trial).maintenanceInSymfony,
}

// TestDocumentedPermissions runs each framework on the production set-up, as the user that its page creates and as app.
func TestDocumentedPermissions(t *testing.T) {
	t.Parallel()
	production := harness.StartProduction(t)
	var turn sync.Mutex // frameworks share queue names, and AddUser must not overlap
	production.AddUser("no-maintain", "put,take,see=*")
	urlOf := func(user string) string { return production.URL(user) + "&timeout=50&retry=50" }

	t.Run("app makes no server-wide requests", func(t *testing.T) { checkAppIsConfined(t, production) })

	forEachFramework(t, func(t *testing.T, s subject, framework string) {
		turn.Lock()
		t.Cleanup(turn.Unlock) // after the worker has been killed

		line := documentedBlock(t, framework+".md", "qserver passwd")
		match := passwdLine.FindStringSubmatch(line)
		if match == nil {
			t.Fatalf("%s.md has %q, want %s", framework, line, passwdLine)
		}
		check := permissionChecks[framework]
		production.AddUser(s.name, strings.Replace(match[1], "async", check.queue, 1))
		url := urlOf(s.name)

		c := newTrial(t, s)
		c.server = production.Follower()
		c.enqueue(c.produce(url), check.queue, enqueueOptions{Group: "g", GroupLimit: 1}, retriedJob)
		cmd := s.worker(t, workerOptions{url: url, queues: []string{check.queue}, lease: 600})
		cmd.Env = append(cmd.Env, "RETRIES=1", "RETRY_DELAY=0")
		if framework == "laravel" {
			cmd.Args = append(cmd.Args, "--tries=2", "--backoff=1")
		}
		worker := c.spawn(cmd)
		c.awaitEvent("start", retriedJob, 2)
		c.await("the last failure", func() bool { return c.server.State(c, check.queue).Items == 0 })

		check.features(c, url)
		if prepare := maintenanceChecks[framework]; prepare != nil {
			command, want := prepare(c, urlOf("app"))
			c.wantDenied(command(urlOf("no-maintain")))
			c.wantPermitted(command(urlOf("app")), want)
		}

		if strings.Contains(worker.Output(), "lacks the right") {
			t.Errorf("with %q the worker printed %q, want no refusal", line, worker.Output())
		}
	})
}

// checkAppIsConfined sends commands through a follower as the user that qserver init creates for the application.
func checkAppIsConfined(t *testing.T, production *harness.Production) {
	run := func(args ...string) error {
		cmd := production.Follower().Command(args...)
		cmd.Env = append(cmd.Env, "QSERVER_TOKEN="+production.Password("app"))
		_, err := cmd.Run(t)
		return err
	}

	if err := run("set", "confined", "max_items=1"); err != nil {
		t.Errorf("changing a setting: %v", err)
	}
	for _, args := range [][]string{{"audit"}, {"backup", filepath.Join(t.TempDir(), "backup")}} {
		if err := run(args...); !strings.Contains(harness.ErrText(err), "no right to manage") {
			t.Errorf("%q: got the error %v, want a refusal", args, err)
		}
	}
}

// wantPermitted runs a command of the application, which must succeed and print this text.
func (c *trial) wantPermitted(cmd *exec.Cmd, want string) {
	c.Helper()
	cmd.Env = append(cmd.Env, "QSERVER_ADMIN="+c.server.HTTP) // only because the port is not the default
	out, err := cmd.CombinedOutput()
	if err != nil || !strings.Contains(string(out), want) {
		c.Errorf("%q: error %v and output %q, want %q", cmd.Args, err, out, want)
	}
}

// wantDenied runs a command of the application, which must fail for lack of the permission maintain.
func (c *trial) wantDenied(cmd *exec.Cmd) {
	c.Helper()
	cmd.Env = append(cmd.Env, "QSERVER_ADMIN="+c.server.HTTP)
	out, err := cmd.CombinedOutput()
	if err == nil || !regexp.MustCompile(`to\s+maintain`).Match(out) {
		c.Errorf("%q: error %v and output %q, want a refusal that names maintain", cmd.Args, err, out)
	}
}

// railsWithSchedule returns a command that stores a recurring task with this cron line, enqueues the delayed job
// id, and then runs script.
func (c *trial) railsWithSchedule(url, cron, script string) *exec.Cmd {
	schedule := filepath.Join(c.TempDir(), "recurring.yml")
	c.must(os.WriteFile(schedule, fmt.Appendf(nil, `cleanup: {command: "nil", schedule: %q}`, cron), 0o600))

	const start = `require "qserver/recurring"
Qserver::Recurring.new { |line| puts line }.update(worker: true)
id = ConformanceJob.set(wait: 3600).perform_later("job").provider_job_id
`
	cmd := withLazyLoading(railsCommand(c, c.subject.env, url, "bin/rails", "runner", start+script))
	cmd.Env = append(cmd.Env, "SOLID_QUEUE_RECURRING_SCHEDULE="+schedule, fugit(c.T))
	return cmd
}

func (c *trial) permittedInRails(url string) {
	const script = `puts "canceled: #{Qserver::Client.new.cancel_job(id)}"`
	c.wantPermitted(c.railsWithSchedule(url, "0 0 29 2 *", script), "canceled: true")
}

// maintenanceInRails changes the recurring task of permittedInRails, and clears a queue.
func (c *trial) maintenanceInRails(string) (command func(url string) *exec.Cmd, want string) {
	const script = `puts "purged: #{Qserver::Client.new.purge("default")}"`
	return func(url string) *exec.Cmd { return c.railsWithSchedule(url, "0 1 29 2 *", script) }, "purged: 1"
}

func (c *trial) permittedInLaravel(url string) {
	cmd := artisan(c, c.subject.env, "queue:monitor", "default")
	cmd.Env = append(cmd.Env, "QSERVER_URL="+url)
	c.wantPermitted(cmd, "OK")
}

func (c *trial) permittedInSymfony(url string) {
	console := func(args ...string) *exec.Cmd {
		return symfonyConsole(c, c.subject.env, workerOptions{url: url}, args...)
	}
	id := fmt.Sprint(c.server.First(c, "failed", "ready"))

	c.wantPermitted(console("messenger:stats", "json"), "json")
	c.wantPermitted(console("messenger:failed:show", "--transport=failed"), "on purpose")
	c.wantPermitted(console("messenger:failed:remove", id, "--transport=failed", "--force"), "removed")
}

// maintenanceInSymfony lets another job fail, and clears the failure transport.
func (c *trial) maintenanceInSymfony(appURL string) (command func(url string) *exec.Cmd, want string) {
	c.enqueue(c.produce(appURL), "json", enqueueOptions{}, retriedJob)
	c.await("the failed message", func() bool { return c.server.State(c, "failed").Items == 1 })

	return func(url string) *exec.Cmd {
		args := []string{"messenger:failed:remove", "--all", "--transport=failed", "--force"}
		return symfonyConsole(c, c.subject.env, workerOptions{url: url}, args...)
	}, "1 messages were removed"
}

func (c *trial) permittedInCelery(url string) {
	const script = `from tasks import app
app.control.revoke("some-task")
print(app.control.ping(timeout=100, limit=1))`
	c.wantPermitted(pythonCommand(c, c.subject.env, url, "-c", script), "pong")
}
