//go:build e2e

package workers

import (
	"encoding/base64"
	"fmt"
	"io"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"

	"qserver/e2e/support/harness"
	"qserver/e2e/support/testmode"
	"qserver/internal/apitypes"
)

// symfonyOperator runs the messenger:failed commands on the transport "failed".
type symfonyOperator struct {
	symfonyApp
	variables []string
}

func (o symfonyOperator) with(variables ...string) symfonyOperator {
	o.variables = slices.Concat(o.variables, variables)
	return o
}

func (o symfonyOperator) command(command string) *exec.Cmd {
	if !strings.Contains(command, ":") {
		command = "messenger:failed:" + command + " --transport=failed"
	}
	cmd := o.symfonyApp.command(command)
	cmd.Env = slices.Concat(cmd.Env, []string{"COLUMNS=300", "QSERVER_ADMIN=" + o.server.HTTP}, o.variables)
	return cmd
}

// run runs a command that must end with this status. It returns the output with single spaces between the words.
func (o symfonyOperator) run(command, input string, status int) string {
	o.Helper()
	cmd := o.command(command)
	cmd.Stdin = strings.NewReader(input)
	return strings.Join(strings.Fields(phpRun(o.T, cmd, status)), " ")
}

// ask starts a command, and waits for a question. The returned function answers it, and returns the final output.
func (o symfonyOperator) ask(command, question string) (*harness.Process, func(answer string) string) {
	o.Helper()
	cmd := o.command(command)
	input, err := cmd.StdinPipe()
	o.must(err)
	p := o.spawn(cmd)
	o.await("the question", func() bool { return strings.Contains(p.Output(), question) })
	return p, func(answer string) string {
		_, err := io.WriteString(input, answer+"\n")
		o.must(err)
		o.await("the command's exit", func() bool { return !p.Running() })
		return p.Output()
	}
}

// fail sends jobs through a broken handler into the failure transport.
func (o symfonyOperator) fail(options string, jobs ...string) {
	o.Helper()
	var requests strings.Builder
	for _, job := range jobs {
		requests.WriteString(fmt.Sprintf(`{"queue": "json", "bodies": [%q], "bulk": false, "options": {%s}}`+"\n", base64.StdEncoding.EncodeToString([]byte(job)), options))
	}
	o.run("app:produce", requests.String(), 0)
	o.with("BROKEN=1").run(fmt.Sprint("messenger:consume json --limit=", len(jobs)), "", 0)
}

func (o symfonyOperator) list(queue, state string) []apitypes.Message {
	o.Helper()
	var list struct{ Messages []apitypes.Message }
	o.api("GET", "queues/"+queue+"/messages?state="+state, nil, &list)
	return list.Messages
}

// ids returns those of a queue's ready messages.
func (o symfonyOperator) ids(queue string) (ids []string) {
	o.Helper()
	for _, m := range o.list(queue, "ready") {
		ids = append(ids, fmt.Sprint(m.ID))
	}
	return ids
}

func (o symfonyOperator) wantIDs(queue string, want ...string) {
	o.Helper()
	if got := o.ids(queue); !slices.Equal(got, want) {
		o.Errorf("%s has the messages %v, want %v", queue, got, want)
	}
}

func (o symfonyOperator) wantEmpty() {
	o.Helper()
	for _, queue := range []string{"failed", "failed.retry-by-id"} {
		if q := o.trial.counts(queue); q.Items != 0 || q.Dead != 0 {
			o.Errorf("%s has %d messages and %d dead letters, want none", queue, q.Items, q.Dead)
		}
	}
}

// putMissingClass adds a copy of failed message i, with a class that does not exist.
func (o symfonyOperator) putMissingClass(i int) {
	o.putRaw("failed", strings.Replace(o.list("failed", "ready")[i].Body, `App\\Task\"`, `App\\Gone\"`, 1))
}

const symfonyQuestion = "Please select an action"

// symfonyInProduction is the case that uses the production set-up, because it needs every permission and both ports.
const symfonyInProduction = "retry by ID runs only those messages, with a prefix"

func TestSymfonyFailedMessages(t *testing.T) {
	t.Parallel()
	for _, env := range []harness.Environment{harness.Stable, harness.Newest, harness.Experimental} {
		for name, test := range map[string]func(symfonyOperator){
			"retry runs every message, without the HTTP port": func(o symfonyOperator) {
				o = o.with("QSERVER_ADMIN=")
				o.fail("", "a", "b", "c")
				o.want(o.run("show", "", 1), "set QSERVER_ADMIN")
				o.want(o.run("retry --force", "", 0), "All failed messages have been handled")
				o.wantOrder("a", "b", "c")
				o.wantEmpty()
			},
			// With Symfony 7.4, Doctrine repeats such messages until it discards them, and Redis stops after the first.
			"retry runs a message that fails again only once": func(o symfonyOperator) {
				o = o.with("FAILED_DELAY=0")
				o.fail(`"priority": 0`, "fail urgent")
				o.fail(`"group": "g", "group_limit": 1`, "fail a", "fail b", "fail c", "fixed")
				o.fail(`"group": "h"`, "fail d", "fail e", "fail f", "fail g", "fail h", "fail i")
				o.fail("", "fail plain", "fail interrupted")
				for _, m := range o.list("failed", "ready") {
					if strings.Contains(m.Body, "interrupted") {
						o.server.API(o, "POST queues/failed/actions", map[string]any{"do": "redrive", "state": "ready", "ids": []any{m.ID}, "to": "failed.retry-by-id"})
					}
				}
				o.await("the move", func() bool { return o.trial.counts("failed.retry-by-id").Items == 1 })
				o.run("retry --force", "", 0)
				o.want(o.counts("failed"), "ready=12 reserved=0 delayed=0 dead=0")
				for _, m := range o.list("failed", "ready") {
					if runs := strings.Count(m.Body, `retryCount`) - 1; runs != 1 || m.Deliveries != 0 {
						o.Errorf("message %d has %d retries and %d deliveries, want 1 and 0", m.ID, runs, m.Deliveries)
					}
				}
				o.wantOnce("fixed")
			},
			"another server's HTTP port is refused": func(o symfonyOperator) {
				o.fail("", "a")
				other := harness.StartProgram(o.T, harness.Binary(o.T))
				other.Talk(o, "set failed 0 0 1\r\nx\r\nquit\r\n")
				o.want(o.with("QSERVER_ADMIN="+other.HTTP).run("remove --all --force", "", 1), "belongs to another server")
				if q := other.State(o.T, "failed"); q.Ready != 1 {
					o.Errorf("the other server has %d messages, want 1", q.Ready)
				}
			},
			"retry reports no success while messages are left": func(o symfonyOperator) {
				o.fail("", "a")
				o.server.API(o, "POST queues/failed/pause", map[string]any{})
				o.want(o.run("retry --force", "", 1), "failed delivers none of its 1 messages")
			},
			"retry reports no success after an undecodable message": func(o symfonyOperator) {
				o.fail("", "a")
				o.putMissingClass(0)
				o.fail("", "b")
				ids := o.ids("failed")
				out := o.run("retry --force", "", 1)
				o.want(out, "1 message(s) could not be decoded, and became dead letters: "+ids[1]+".")
				if strings.Contains(out, "All failed messages have been handled") {
					o.Errorf("got %q, want no report of success", out)
				}
				o.wantOrder("a", "b")
				o.want(o.run("show "+ids[1], "", 0), "broken: a")
				o.run("remove --force "+ids[1], "", 0)
				o.wantEmpty()
			},
			"show changes nothing, and passes undecodable messages": func(o symfonyOperator) {
				o.putRaw("failed", "garbage")
				o.fail("", "first", "large"+strings.Repeat("x", 100_000))
				o.putMissingClass(1)
				const listing = "/api/v1/queues/failed/messages"
				ids, before := o.ids("failed"), string(o.server.Fetch(o, listing))
				rows := fmt.Sprintf(`4 messages pending.* %s \S*(Undecodable|DecodingFailed).* %s App\\Task .* broken: first %s App\\Task .* broken: largex+ %s __PHP_Incomplete_Class`,
					ids[0], ids[1], ids[2], ids[3])
				if got := o.run("show", "", 0); !regexp.MustCompile(rows).MatchString(got) {
					o.Errorf("got %q, want a match of %q", got, rows)
				}
				o.want(o.run("show --stats", "", 0), `App\Task 2`)
				o.want(o.run(`show --class-filter=App\Task`, "", 0), "Showing 2 message(s)")
				o.want(o.run("show -vv "+ids[1], "", 0), `+text: "first"`)
				o.want(o.run("show ../1", "", 1), "was not found")
				o.want(o.run("retry --force "+ids[3], "", 1), "cannot be decoded")
				if after := string(o.server.Fetch(o, listing)); after != before {
					o.Errorf("the messages changed from\n%.2000s\nto\n%.2000s", before, after)
				}
				o.run("remove --force "+ids[0]+" "+ids[2], "", 0)
				o.wantIDs("failed", ids[1], ids[3])
			},
			"remove --all deletes several batches": func(o symfonyOperator) {
				o.server.Talk(o, strings.Repeat("set failed 0 0 1\r\nx\r\n", 2001)+"quit\r\n")
				o.want(o.run("remove --all", "yes\n", 0), "2001 messages were removed")
				o.wantEmpty()
			},
			"retry follows each answer": func(o symfonyOperator) {
				o.fail(`"priority": 0`, "urgent")
				o.putMissingClass(0)
				o.fail("", "deleted", "fail again", "last")
				answers, order, ready := "skip\ndelete\nretry\nretry\n", []string{"fail again", "last"}, 1
				if o.env == harness.Stable { // it cannot skip
					answers, order, ready = "retry\ndelete\nretry\nretry\n", []string{"urgent", "fail again", "last"}, 0
				}
				o.want(o.with("FAILED_DELAY=3600000").run("retry", answers, 1), `the message class App\Gone does not exist`)
				o.wantOrder(order...)
				o.want(o.counts("failed"), fmt.Sprintf("ready=%d reserved=0 delayed=1 dead=1", ready))
			},
			"retry runs each message once with the calls of Symfony 8.2": func(o symfonyOperator) {
				o.fail("", "fail again", "b", "c")
				o.with("FAILED_DELAY=0").run("app:retry --transport=failed --force", "", 0)
				o.wantOrder("fail again", "b", "c")
				o.want(o.counts("failed"), "ready=1 reserved=0 delayed=0 dead=0")
			},
			"a skipped message comes after those of every group": func(o symfonyOperator) {
				if o.env == harness.Stable {
					o.Skip("Symfony 6.4 cannot skip")
				}
				o.fail(`"group": "g"`, "a", "b", "c", "d", "e")
				o.run("retry "+o.ids("failed")[0], "skip\n", 0)
				o.run("retry", "skip\n"+strings.Repeat("retry\n", 4), 0)
				o.wantOrder("c", "d", "e", "a") // a command does not ask twice about a message
				o.run("retry --force", "", 0)
				o.wantOrder("c", "d", "e", "a", "b")
				o.wantEmpty()
			},
			"a skipped message outlives its original transport": func(o symfonyOperator) {
				if o.env == harness.Stable {
					o.Skip("Symfony 6.4 cannot skip")
				}
				o.fail("", "a")
				o.putRaw("failed", strings.ReplaceAll(o.list("failed", "ready")[0].Body, `\"json\"`, `\"gone\"`))
				ids := o.ids("failed")
				o.run("retry "+ids[0]+" "+ids[1], "skip\nskip\n", 0)
				o.run("retry --force", "", 0)
				o.wantOrder("a", "a")
			},
			symfonyInProduction: func(o symfonyOperator) {
				o = o.with("QSERVER_URL="+clientURL(o, o.server)+"&prefix=shop.", "FAILED_DELAY=3600000")
				o.fail(`"group": "g", "group_limit": 1`, "a", "b", "fail again", "d", "e")
				ids := o.ids("shop.failed")
				o.run("retry --force "+ids[3]+" "+ids[2], "", 0)
				o.wantOrder("d", "fail again")
				o.run("remove --force "+ids[4], "", 0)
				o.want(o.run("show", "", 0), "broken: b")
				o.want(o.run("messenger:stats failed", "", 0), "failed 2")
				o.wantIDs("shop.failed", ids[0], ids[1])
				again := fmt.Sprint(o.list("shop.failed", "delayed")[0].ID)
				o.run("retry --force "+again, "", 0)
				o.wantOrder("d", "fail again", "fail again")
				o.want(o.counts("shop.failed"), "ready=2 reserved=0 delayed=1 dead=0")
				o.want(o.counts("shop.failed.retry-by-id"), "ready=0 reserved=0 delayed=0 dead=0")
			},
			"two commands never run one message, and a killed one loses none": func(o symfonyOperator) {
				job, finish := o.blockingJob()
				o.fail("", "a", job, "c")
				ids := o.ids("failed")
				_, confirm := o.ask("remove "+ids[1], "Do you want")
				first := o.spawn(o.command("retry --force " + ids[1]))
				o.awaitEvent("start", job, 1)
				o.want(o.run("retry --force "+ids[1], "", 1), "another command or a worker has reserved it")
				o.want(confirm("yes"), "was not removed")
				o.run("retry --force "+ids[2], "", 0)
				first.Signal(syscall.SIGKILL)
				o.await("the release", func() bool { return len(o.ids("failed.retry-by-id")) == 1 })
				o.want(o.run("show", "", 0), " "+ids[1]+` App\Task`)
				o.want(o.run("messenger:stats failed", "", 0), "failed 2")
				finish()
				o.run("messenger:consume failed --limit=2", "", 0)
				o.wantOrder(job, "c", "a", job)
				o.wantEmpty()
			},
			"Ctrl-C at the question uses no attempt": func(o symfonyOperator) {
				o.fail(`"group": "g", "group_limit": 1`, "a", "b")
				ids := o.ids("failed")
				p, _ := o.ask("retry "+ids[0], symfonyQuestion)
				o.must(syscall.Kill(-p.Pid, syscall.SIGINT))
				o.await("the command's exit", func() bool { return !p.Running() })
				if left := o.list("failed.retry-by-id", "ready"); len(left) != 1 || left[0].Deliveries != 0 || left[0].Error != "" {
					o.Errorf("got %+.200v, want one ready message without an attempt", left)
				}
				o.run("retry --force "+ids[1], "", 0) // the first is in its way
				o.wantOrder("b")
				o.wantIDs("failed", ids[0])
			},
			"an answer after a lost lease has no effect": func(o symfonyOperator) {
				o.fail("", "a")
				_, answer := o.ask("retry", symfonyQuestion)
				o.server.API(o, "POST queues/failed/actions", map[string]any{"do": "release"})
				o.await("the release", func() bool { return len(o.ids("failed")) == 1 })
				o.run("retry --force", "", 0)
				o.want(answer("retry"), "is no longer reserved for this command")
				o.wantOnce("a")
			},
			"delete reports no success after a lost lease": func(o symfonyOperator) {
				o.fail("", "a")
				ids := o.ids("failed")
				_, answer := o.ask("retry "+ids[0], symfonyQuestion)
				o.server.API(o, "POST queues/failed.retry-by-id/actions", map[string]any{"do": "release"})
				o.await("the release", func() bool { return len(o.ids("failed.retry-by-id")) == 1 })
				o.want(answer("delete"), "is no longer reserved for this command")
				o.wantIDs("failed.retry-by-id", ids[0])
			},
			"a user with permissions on one queue cannot retry by ID": func(o symfonyOperator) {
				users := o.authFile()
				harness.MustRun(o, "passwd", "-rights", "all=json,failed", users, "bob")
				o.serve("-auth-file", users)
				o = o.with("QSERVER_URL=" + patientURL(withLogin("bob", "s3cret", o.server.Addr)))
				o.fail("", "a", "b")
				ids := o.ids("failed")
				o.want(o.run("retry --force "+ids[1], "", 1), "failed.retry-by-id")
				o.want(o.run("show", "", 0), "broken: b")
				o.run("messenger:consume failed --limit=1", "", 0)
				o.run("retry --force", "", 0)
				o.wantOrder("a", "b")
			},
		} {
			t.Run(string(env)+"/"+name, func(t *testing.T) {
				if env.Repeats(harness.Newest) {
					testmode.NeedFull(t)
				}
				t.Parallel()
				c := newTrial(t, subject{})
				if name == symfonyInProduction {
					c.serveProduction()
				} else {
					c.serve()
				}
				test(symfonyOperator{trial: c, env: env})
			})
		}
	}
}
