//go:build e2e

package workers

import (
	"cmp"
	"encoding/base64"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"qserver/e2e/support/harness"
	"qserver/e2e/support/testmode"
	"qserver/internal/apitypes"
)

func init() {
	for _, env := range []harness.Environment{harness.Stable, harness.Newest} {
		register(subject{
			name:      "symfony-" + string(env),
			kind:      onSymfony,
			framework: true,
			env:       env,
			worker: func(t *testing.T, o workerOptions) *exec.Cmd {
				return symfonyConsole(t, env, o, append([]string{"messenger:consume"}, o.queues...)...)
			},
			producer: func(t testing.TB, url string) *exec.Cmd {
				return symfonyConsole(t, env, workerOptions{url: url}, "app:produce")
			},
			lacks: map[feature]string{
				queueBackoff: "Messenger delays each retry by its retry strategy",
				concurrency:  "messenger:consume handles one message at a time",
				bulkEnqueue:  "Messenger sends one message at a time",
				oneRoundTrip: "messenger:consume decides only after the ack whether to take another message",
			},
		})
	}
}

// symfonyConsole returns a command of the application in testdata/symfony.
func symfonyConsole(t testing.TB, env harness.Environment, o workerOptions, args ...string) *exec.Cmd {
	argv := env.Argv(t, "php", "bin/console")
	variables := append(harness.Environ(), "QSERVER_URL="+o.url, "WORKER_NAME="+o.name, "RETRIES=0", fmt.Sprint("RETRY_DELAY=", 1000*cmp.Or(o.backoff, 1)))
	if o.retry {
		variables = append(variables, "RETRIES=100")
	}
	for name, seconds := range map[string]int{"LEASE=": o.lease, "TIMEOUT=": o.timeout} {
		if seconds != 0 {
			variables = append(variables, fmt.Sprint(name, seconds))
		}
	}
	console := func(dir string, args ...string) *exec.Cmd {
		cmd := exec.Command(argv[0], argv[1:]...)
		cmd.Args, cmd.Dir, cmd.Env = append(cmd.Args, args...), dir, variables
		return cmd
	}
	return console(phpApp(t, "symfony-"+string(env), func(dir string) error {
		if err := errors.Join(phpCopyPrograms(dir), os.CopyFS(dir, os.DirFS("testdata/symfony"))); err != nil {
			return err
		}
		if out, err := console(dir, "cache:warmup").CombinedOutput(); err != nil {
			return fmt.Errorf("cache:warmup: %w\n%s", err, out)
		}
		return nil
	}), args...)
}

// symfonyApp runs console commands against its own server.
type symfonyApp struct {
	*trial
	env       harness.Environment
	variables []string // for every command
}

// command returns a console command. A failed message is retried once, without a delay.
func (a symfonyApp) command(command string) *exec.Cmd {
	cmd := symfonyConsole(a.T, a.env, workerOptions{url: clientURL(a, a.server), lease: 600}, strings.Fields(command)...)
	cmd.Env = append(cmd.Env, "RETRIES=1", "RETRY_DELAY=0", "TEST_LOG="+a.log, "QSERVER_ADMIN="+a.server.HTTP)
	cmd.Env = append(cmd.Env, a.variables...)
	return cmd
}

// run runs a command to its end.
func (a symfonyApp) run(command, input string) string {
	a.Helper()
	cmd := a.command(command)
	cmd.Stdin = strings.NewReader(input)
	return phpRun(a.T, cmd, 0)
}

func (a symfonyApp) dispatch(transport, job, options string) {
	a.Helper()
	a.run("app:produce", fmt.Sprintf(`{"queue": %q, "bodies": [%q], "bulk": false, "options": {%s}}`, transport, base64.StdEncoding.EncodeToString([]byte(job)), options))
}

func (a symfonyApp) want(got, part string) {
	a.Helper()
	if !strings.Contains(got, part) {
		a.Errorf("got %q, want it to contain %q", got, part)
	}
}

func (a symfonyApp) wantOneLoggedJob(attempts int) {
	a.Helper()
	var h apitypes.JobHistory
	a.api("GET", "job-log?outcome=succeeded,failed,handled,dead,released", nil, &h)
	isEvent := func(entry apitypes.Attempt) bool { return entry.Attempt == 0 }
	if len(h.Jobs) != 1 || len(slices.DeleteFunc(h.Jobs[0].Attempts, isEvent)) != attempts {
		a.Errorf("the job log has %+v, want one job with %d attempts", h.Jobs, attempts)
	}
}

func (a symfonyApp) counts(queue string) string { return a.server.Talk(a, "me "+queue+"\r\nquit\r\n") }

// loseLeases runs a worker until it exits. Its messages are released while the last of them, "gated", waits to start.
// Only the jobs in stillRun may run after that.
func (a symfonyApp) loseLeases(queue string, messages int, stillRun ...string) *harness.Process {
	a.dispatch(queue, "gated", "")
	gate, open := a.blockingJob()
	cmd := a.command(fmt.Sprint("messenger:consume -v ", queue, " --limit=", messages))
	cmd.Env = append(cmd.Env, "GATE="+gate, "LEASE=3")
	worker := a.spawn(cmd)
	a.awaitEvent("start", gate, 1)
	a.server.API(a, "POST queues/"+queue+"/actions", map[string]any{"do": "release"})
	a.await("the release", func() bool { return a.trial.counts(queue).Reserved == 0 })
	open()
	a.await("the worker's exit", func() bool { return !worker.Running() })
	a.wantOrder(append([]string{gate}, stillRun...)...)
	a.want(a.counts(queue), fmt.Sprintf("ready=%d ", messages))
	return worker
}

func TestSymfony(t *testing.T) {
	t.Parallel()
	for _, env := range []harness.Environment{harness.Stable, harness.Newest, harness.Experimental} {
		for name, test := range map[string]func(symfonyApp){
			"a retry keeps its queue and is not deduplicated": func(a symfonyApp) {
				a.dispatch("low", "fail twice", `"dedup": "order-1", "trace": "request-7"`)
				a.dispatch("low", "duplicate", `"dedup": "order-1"`)
				a.run("messenger:consume jobs --queues=high --queues=low --limit=2", "")
				a.want(a.counts("low"), "ready=0 reserved=0 delayed=0 dead=1")
				a.want(phpReasons(a.T, a.server, "low", "dead"), "RuntimeException: twice")
				a.want(string(a.server.Fetch(a, "/api/v1/queues/low/messages?state=dead")), `"request-7"`)
				a.wantOneLoggedJob(2)
			},
			"a retry keeps its key and group": func(a symfonyApp) {
				a.dispatch("jobs", "replaced", `"key": "k"`)
				job, finish := a.blockingJob()
				a.dispatch("jobs", job, `"key": "k"`)
				a.want(a.run("app:produce", `{"queue": "jobs", "bodies": [""], "bulk": false, "options": {"key": "k", "unique": true}}`), "[false]")
				finish()
				a.run("messenger:consume jobs --limit=1", "")
				a.wantOrder(job)

				a.dispatch("json", "fail twice", `"group": "g", "group_limit": 2, "key": "k", "unique": true`)
				a.run("messenger:consume json --limit=1", "")
				a.want(a.run("app:produce", `{"queue": "json", "bodies": [""], "bulk": false, "options": {"key": "k", "unique": true}}`), "[false]")
				a.want(a.server.Talk(a, "get json\r\nget json/info\r\ndelete json/requeue\r\nquit\r\n"), `"group":"g","group_limit":"2"`)
				a.run("messenger:consume json --limit=1", "")
				a.wantOrder(job, "fail twice", "fail twice")
				a.want(a.server.Talk(a, "get failed\r\nget failed/info\r\nquit\r\n"), `"group":"g","group_limit":"2"}`)
			},
			"a retry yields to a newer message, and can be canceled": func(a symfonyApp) {
				a.dispatch("jobs", "fail when replaced", `"key": "k"`)
				a.run("messenger:consume jobs --limit=1", "")
				a.want(a.counts("jobs"), "ready=1 reserved=0 delayed=0 dead=0")
				a.want(a.take().Body, "newer")

				a.variables = []string{"RETRY_DELAY=600000"}
				a.dispatch("jobs", "fail once", `"key": "k"`)
				id := a.messages("ready")[0].ID
				a.run("messenger:consume jobs --limit=1", "")
				if delayed := a.messages("delayed"); len(delayed) != 1 || delayed[0].ID != id {
					a.Errorf("got the delayed messages %+.100v, want message %d", delayed, id)
				}
				a.want(a.server.Talk(a, "delete jobs/key=k\r\nquit\r\n"), "DELETED")
				a.want(a.counts("jobs"), "ready=0 reserved=0 delayed=0 dead=0")
			},
			"a batch's callback waits for the retry of a member": func(a symfonyApp) {
				a.dispatch("jobs", "fail twice", "")
				body := a.take().Body
				a.server.Talk(a, fmt.Sprintf("set done/callback=b 0 0 1\r\nx\r\nset jobs/join=done:b 0 0 %d\r\n%s\r\ndelete done/callback=b/close\r\nquit\r\n", len(body), body))
				a.run("messenger:consume jobs --limit=1", "")
				a.want(a.server.Talk(a, "get done/callback=b/info\r\nquit\r\n"), `"pending":1`)
				a.run("messenger:consume jobs --limit=1", "")
				a.await("the callback", func() bool { return a.trial.counts("done").Ready == 1 })
			},
			"a retry survives a later listener that throws": func(a symfonyApp) {
				a.dispatch("jobs", "fail twice", "")
				cmd := a.command("messenger:consume jobs --limit=1")
				cmd.Env = append(cmd.Env, "FAILING_LISTENER=1")
				a.want(phpRun(a.T, cmd, 1), "the listener is broken")
				a.want(a.counts("jobs"), "ready=1 reserved=0 delayed=0 dead=0")
				a.run("messenger:consume jobs --limit=1", "")
				a.want(a.counts("jobs"), "ready=0 reserved=0 delayed=0 dead=1")
			},
			"a failed message that is sent again has no key, and is not deduplicated": func(a symfonyApp) {
				a.dispatch("jobs", "newer", `"key": "k", "dedup": "d"`)
				a.dispatch("jobs", "failed", `"key": "k", "dedup": "d", "redelivered": true`) // as by --redispatch
				a.dispatch("jobs", "failed too", `"key": "k", "unique": true, "redelivered": true`)
				a.want(a.counts("jobs"), "ready=3 ")
			},
			"a retry keeps its place in an ordered group": func(a symfonyApp) {
				const ordered = `"group": "g", "group_limit": "ordered"`
				a.dispatch("json", "fail paid", ordered)
				a.dispatch("json", "shipped", ordered)
				a.run("messenger:consume json --limit=3", "")
				a.wantOrder("fail paid", "fail paid", "shipped")

				// A failed message that waits for a retry must not hide the others from messenger:failed:retry.
				a.want(a.server.Talk(a, "get failed\r\nget failed/info\r\nquit\r\n"), `"group":"g","group_limit":"1"}`)
			},
			"a batch handler's message has one retry, although Messenger reports two failures": func(a symfonyApp) {
				a.variables = []string{"RETRY_DELAY=600000"}
				a.dispatch("batch", "nack and throw", `"key": "k"`)
				a.run("messenger:consume batch --limit=1", "")
				a.want(a.counts("batch"), "ready=0 reserved=0 delayed=1 dead=0")
				a.want(a.server.Talk(a, "delete batch/key=k\r\nquit\r\n"), "DELETED")
			},
			"a stamp of an older release is retried": func(a symfonyApp) {
				a.dispatch("jobs", "fail twice", `"trace": "request-7"`)
				body := a.take().Body
				const added = `s:5:\"group\";N;s:10:\"groupLimit\";N;s:3:\"key\";N;s:6:\"unique\";b:0;`
				a.want(body, added)
				a.putRaw("jobs", strings.NewReplacer(added, "", `QserverStamp\":8:`, `QserverStamp\":4:`).Replace(body))
				a.run("messenger:consume jobs --limit=2", "")
				a.wantOrder("fail twice", "fail twice")
			},
			"a failure transport replaces the dead letter": func(a symfonyApp) {
				a.dispatch("json", "fail 二度", "")
				a.run("messenger:consume json --limit=2", "")
				a.want(a.counts("json"), "ready=0 reserved=0 delayed=0 dead=0")
				a.want(a.server.Talk(a, "stats queues json\r\nquit\r\n"), "total_failed_attempts 2\r\n") // the retry and the last failure
				a.want(string(a.server.Fetch(a, "/api/v1/queues/json/failures")), "RuntimeException: 二度")
				a.wantOneLoggedJob(2)
				a.want(strings.Join(strings.Fields(a.run("messenger:stats failed", "")), " "), "failed 1")
				a.want(a.run("messenger:failed:retry --transport=failed", "delete\n"), "二度")
				a.want(a.counts("failed"), "ready=0 reserved=0 delayed=0 dead=0")
			},
			"a last failure is kept exactly once": func(a symfonyApp) {
				a.dispatch("own", "fail in its own failure transport", "")
				a.dispatch("chained", "fail in two transports", "")
				a.run("messenger:consume own chained json --limit=6", "")
				a.want(a.counts("own"), "ready=0 reserved=0 delayed=0 dead=1")
				a.want(a.counts("json"), "ready=0 reserved=0 delayed=0 dead=0")
				a.want(a.counts("failed"), "ready=1 reserved=0 delayed=0 dead=0")
			},
			"a full failure transport leaves a dead letter": func(a symfonyApp) {
				a.putRaw("failed", "x")
				a.server.API(a, "PATCH queues/failed/settings", map[string]any{"max_items": 1})
				a.dispatch("json", "fail for good", "")
				a.run("messenger:consume json --limit=2", "")
				a.want(phpReasons(a.T, a.server, "json", "dead"), "RuntimeException: for good")
				a.want(phpReasons(a.T, a.server, "json", "dead"), "Not stored in the failure transport")
			},
			"a batch that throws neither loses nor holds a message": func(a symfonyApp) {
				a.server.API(a, "PATCH queues/batch/settings", map[string]any{"max_deliveries": 1})
				for _, job := range []string{"fail first", "fail second", "fail third"} {
					a.dispatch("batch", job, "")
				}
				a.spawn(a.command("messenger:consume batch"))
				a.drain("batch")
				a.want(a.counts("batch"), "ready=0 reserved=0 delayed=0 dead=3")
			},
			"a message that lost its lease while waiting does not start": func(a symfonyApp) {
				a.want(a.loseLeases("jobs", 1).Output(), "was not started: lease lost")
			},
			"a message that a listener has already acked still runs, and is retried": func(a symfonyApp) {
				a.dispatch("jobs", "at most once", "")
				a.dispatch("jobs", "fail at most once", "")
				a.run("messenger:consume jobs --limit=3", "")
				a.wantOrder("at most once", "fail at most once", "fail at most once")
				a.want(a.counts("jobs"), "ready=0 reserved=0 delayed=0 dead=0")
			},
			"a canceled message stops, and leaves no copy": func(a symfonyApp) {
				for _, job := range []string{"fail when canceled", "canceled for good", "stop when canceled"} {
					a.dispatch("json", job, fmt.Sprintf(`"key": %q`, job))
				}
				out := a.run("messenger:consume json --limit=2 -vv", "")
				if strings.Count(out, "was canceled") != 2 || regexp.MustCompile(`warning|error|critical`).MatchString(out) {
					a.Errorf("got %q, want two cancellations and no complaint", out)
				}
				a.want(a.counts("json"), "ready=1 reserved=0 delayed=0 dead=0")
				if got := a.counts("failed"); got != "EN\r\n" {
					a.Errorf("the failure transport has %q, want no queue", got)
				}

				cmd := a.command("messenger:consume json --limit=1")
				cmd.Env = append(cmd.Env, "LEASE=3")
				phpRun(a.T, cmd, 0)
				a.wantOrder("fail when canceled", "stop when canceled")
			},
			"only a cancellation releases a failed message's deduplication lock": func(a symfonyApp) {
				if a.env == harness.Stable {
					a.Skip("Symfony 6.4 has no DeduplicateStamp")
				}
				a.variables = []string{"LOCK_DSN=sqlite:" + filepath.Join(a.TempDir(), "locks")}

				// Each message is stored only if the previous one has released the lock.
				for _, job := range []string{"fail when canceled", "canceled for good", "fail when lost"} {
					a.dispatch("jobs", job, fmt.Sprintf(`"key": %q, "lock": "shared"`, job))
					if ready := a.trial.counts("jobs").Ready; ready != 1 {
						a.Fatalf("%q: got %d ready messages, want 1", job, ready)
					}
					a.run("messenger:consume jobs --limit=1", "")
				}

				a.dispatch("jobs", "duplicate", `"lock": "shared"`)
				if counts := a.trial.counts("jobs"); counts.Ready+counts.Delayed != 1 {
					a.Errorf("got %+v, want only the original", counts)
				}
			},
			"a message that has lost its reservation gets no copy": func(a symfonyApp) {
				a.dispatch("json", "fail when lost", "")
				for _, retries := range []string{"RETRIES=1", "RETRIES=0"} { // as a retry, and in the failure transport
					a.variables = []string{retries}
					a.want(a.run("messenger:consume json --limit=1", ""), "lease lost")
					a.want(a.counts("json"), "ready=1 reserved=0 delayed=0 dead=0")
					a.want(a.counts("failed"), "EN")
				}
			},
			"a retry stays the same message, whatever group its stamp names": func(a symfonyApp) {
				a.dispatch("jobs", "fail once", `"group": "g"`)
				a.putRaw("jobs", a.take().Body)
				id := a.messages("ready")[0].ID
				a.run("messenger:consume jobs --limit=1", "")
				if ready := a.messages("ready"); len(ready) != 1 || ready[0].ID != id {
					a.Errorf("got the ready messages %+.100v, want message %d", ready, id)
				}
			},
			"a batch that lost a lease does not start": func(a symfonyApp) {
				a.dispatch("batch", "pending", "")
				out := a.loseLeases("batch", 2).Output()
				a.want(out, "lost its lease in a pending batch")
				a.want(out, `Exception\RuntimeException]`) // a cooldown strategy of Symfony 8.2 catches TransportException
			},
			"a lost lease in a child process does not stop the worker": func(a symfonyApp) {
				a.dispatch("batch", "in a child", "") // it stays unsettled, as while a child runs it
				if worker := a.loseLeases("batch", 2, "in a child"); !worker.Cmd.ProcessState.Success() {
					a.Errorf("got %v, want success", worker.Cmd.ProcessState)
				}
			},
			"a pending batch that was overtaken uses no attempt if the worker is cut off": func(a symfonyApp) {
				a.server.API(a, "PATCH queues/batch/settings", map[string]any{"max_deliveries": 1})
				a.dispatch("batch", "pending", "")
				last, _ := a.blockingJob()
				for _, job := range []string{"overtakes", last} {
					a.dispatch("jobs", job, "")
					a.putRaw("batch", a.take().Body)
				}

				var cutOff atomic.Bool
				proxy := a.proxy(func(bool, []byte) bool {
					if cutOff.Load() {
						<-a.Context().Done()
					}
					return true
				})
				cmd := a.command("messenger:consume batch")
				cmd.Env = append(cmd.Env, "LEASE=6", "QSERVER_URL="+patientURL(proxy.address))
				a.spawn(cmd)
				a.awaitEvent("start", last, 1)
				cutOff.Store(true)
				a.await("the end of the leases", func() bool { return a.trial.counts("batch").Reserved == 0 })
				a.want(a.counts("batch"), "dead=0")
			},
			"SIGTERM does not disturb a partial batch": func(a symfonyApp) {
				job, finish := a.blockingJob()
				a.dispatch("batch", job, "")
				worker := a.spawn(a.command("messenger:consume batch"))
				a.awaitEvent("start", job, 1)
				worker.Signal(syscall.SIGTERM)
				a.dispatch("batch", "too late", "")
				finish()
				a.await("the worker's exit", func() bool { return !worker.Running() })
				a.wantOnce(job)
				a.wantOrder(job)
				a.want(a.counts("batch"), "ready=1 reserved=0 delayed=0 dead=0")
			},
		} {
			t.Run(string(env)+"/"+name, func(t *testing.T) {
				if env.Repeats(harness.Newest) {
					testmode.NeedFull(t)
				}
				t.Parallel()
				c := newTrial(t, subject{})
				c.server = harness.StartProgram(t, harness.Binary(t), "-job-log", "1MiB", "-allow-flush-all")
				test(symfonyApp{trial: c, env: env})
			})
		}
	}
}
