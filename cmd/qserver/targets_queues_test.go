package main

import (
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"qserver/cmd/qserver/cli"
	"qserver/cmd/qserver/servertest"
	"qserver/e2e/support/harness"
	"qserver/internal/apitypes"
)

// queueTargets returns the rows of the commands that take a queue.
func queueTargets() []targetRow {
	const (
		notList    = "not as a list"
		notPattern = "not as a pattern"
		noQueue    = "there is no queue"
		unused     = "warning: no queue in use"
	)
	fails := func(target, says string) targetCase {
		return targetCase{target: target, exit: cli.ExitNotDone, says: says}
	}
	warns := func(target, says, effect string) targetCase {
		return targetCase{target: target, says: says, effect: effect}
	}
	does := func(target, effect string) targetCase { return targetCase{target: target, effect: effect} }
	prints := func(target, text string) targetCase { return targetCase{target: target, prints: text} }
	after := func(lines string, c targetCase) targetCase {
		c.before = strings.Split(lines, "; ")
		return c
	}

	var rows []targetRow
	add := func(line string, list, pattern, absent targetCase, more ...targetCase) {
		down := targetCase{target: "news -admin DOWN", exit: cli.ExitUnavailable, says: "127.0.0.1"}
		rows = append(rows, targetRow{
			line: line, start: startQueues, list: list, pattern: pattern, absent: absent, down: down, more: more,
		})
	}
	noList := fails("mail,news", notList)
	noPattern := fails("ma*", notPattern)

	for _, command := range []string{"queue", "classes", "peek", "retries", "failures", "dead"} {
		add(command+" TARGET", fails("mail,news", noQueue), fails("ma*", noQueue), fails("typo", noQueue))
	}

	// A command that has its full effect warns only on a terminal: see TestCommandsInTerminal.
	add("queues TARGET", prints("mail,news", "0 queues"), prints("ma*", "1 queue"), prints("typo", "0 queues"))
	noHistory := func(target string) targetCase { return targetCase{target: target, prints: "no ", says: "qserver peek"} }
	add("history TARGET", noHistory("mail,news"), noHistory("ma*"), noHistory("typo"))

	noBatches := func(target string) targetCase { return prints(target, "no unfinished batches with a callback in") }
	add("batches TARGET", noBatches("mail,news"), noBatches("ma*"), noBatches("typo"))

	// The first message creates a queue of any name.
	add("put TARGET x", does("mail,news", "mail,news: ready=1"), does("ma*", "ma*: ready=1"),
		does("typo", "typo: ready=1"))
	add("take TARGET", noList, noPattern, fails("typo", "no ready message"), does("mail", "mail: gone"))
	add("cancel TARGET k", fails("mail,news", "mail,news"), fails("ma*", "ma*"), fails("typo", "typo"),
		does("mail", "mail: gone"))
	add("cron add j @yearly -body x -queue TARGET", does("mail,news", "mail,news: cron"), does("ma*", "ma*: cron"),
		does("typo", "typo: cron"))

	add("purge -yes -json TARGET", noList, noPattern, fails("typo", noQueue),
		after("pause -- mail,news", warns("mail,news", notList, "")), after("pause *", noPattern),
		after("put a,b x", does("a,b", "a,b: gone")))
	for _, line := range []string{"move TARGET b", "redrive TARGET -state ready -delete", "retries TARGET -now"} {
		add(line+" -yes", noList, noPattern, fails("typo", noQueue))
	}
	for _, line := range []string{"move mail -yes TARGET", "redrive mail -state ready -to TARGET"} {
		add(line, warns("b,news", notList, "b,news: ready=1; mail: gone"),
			targetCase{target: "ne*", exit: cli.ExitUsage, says: "single destination"},
			warns("typo", "does not exist yet", "mail: gone; typo: ready=1"),
			does("b,news -json", "b,news: ready=1; mail: gone"))
	}
	add("redrive -stop TARGET", warns("mail,news", notList, ""), warns("ma*", notPattern, ""),
		warns("typo", unused, ""))

	add("import BACKUP -yes -json -queue TARGET", does("mail,news", "mail: ready=2; news: ready=2"),
		does("ma*", "mail: ready=2"), fails("mail,typo", "has no queue typo"))

	// A queue may be paused and configured before it exists.
	add("pause -json TARGET", noList, does("ma*", "ma*: paused; mail: ready=1 blocked"),
		warns("typo", unused, "typo: blocked paused"),
		fails("mail,ne*", notList),
		warns("ty*", unused, "ty*: paused"),
		fails("typo,news", notList),
		after("pause * -what enqueue", noList),
		warns("a,b", notList, "a,b: blocked paused"),
		after("set -- mail,news rate=5", warns("mail,news", notList, "mail,news: blocked paused rate=5")),
		after("put a,b x", does("a,b", "a,b: ready=1 blocked paused")))
	add("resume TARGET", after("pause mail", noList),
		after("pause ma*; pause news", does("ma*", "ma*: gone; mail: ready=1")),
		fails("typo", noQueue),
		warns("ty*", unused, ""),
		after("pause mail", warns("*", "mail stays paused", "")),
		after("pause ma* -what enqueue; pause *", warns("* -json", "ma* stays paused", "*: gone; news: ready=1")),
		after("pause mail; pause * -what enqueue", fails("mail", "paused by the pattern *")),
		after("pause -- p,q*", warns("p,q*", notList, "p,q*: gone")),
		after("pause -- mail,news", warns("mail,news", notList, "mail,news: gone")))
	add("set TARGET rate=5", noList, does("ma*", "ma*: rate=5"), warns("typo", unused, "typo: rate=5"),
		fails("a,b*", notList), warns("a,b", notList, "a,b: rate=5"), does("fresh -json", "fresh: rate=5"))
	add("apply -yes FILE:TARGET", does("mail,news", "mail,news: rate=5"), does("ma*", "ma*: rate=5"),
		does("typo", "typo: rate=5"))
	add("set TARGET", prints("mail,news", "default"), prints("ma*", "default"), prints("typo", "default"))

	// A worker waits for its queues and its server.
	return append(rows, targetRow{
		line:    "work TARGET -newline -- cat",
		start:   startQueues,
		list:    warns("mail,news", "queues=mail,news", "mail: gone; news: gone"),
		pattern: targetCase{target: "ma*", exit: cli.ExitUsage, says: "is a pattern"},
		absent:  warns("typo,news", "queues=typo,news", "news: gone"),
		down:    warns("mail -url DOWN", "refused", ""),
	})
}

// startQueues starts a server whose queues mail and news have one job each, with the key k. In a command line, DOWN is
// an address without a server, FILE:NAME is a file that sets rate=5 for NAME, and BACKUP has another job for each queue.
func startQueues(t *testing.T) targetWorld {
	server := servertest.Start(t, "-sync", "never", "-job-log", "64MiB")
	environ := []string{"QSERVER_ADMIN=" + server.AdminAddr(), "QSERVER_URL=" + server.Addr()}

	runLine := func(line string) targetResult {
		args := strings.Fields(line)
		for i, arg := range args {
			if arg == "DOWN" {
				args[i] = harness.FreeAddress(t)
			}
			if arg == "BACKUP" {
				other := startImportServer(t)
				other.set("mail", "saved")
				other.set("news", "saved")
				args[i] = other.backup()
			}
			if name, ok := strings.CutPrefix(arg, "FILE:"); ok {
				args[i] = filepath.Join(server.Dir, "..", "queues.yaml")
				if err := os.WriteFile(args[i], fmt.Appendf(nil, "queues: {%q: {rate: 5}}", name), 0o600); err != nil {
					t.Fatal(err)
				}
			}
		}

		if args[0] == "work" {
			return runWorkerOnce(t, args, environ)
		}
		return runTarget(t, strings.Join(args, " "), environ...)
	}

	for _, queue := range []string{"mail", "news"} {
		queryTarget[apitypes.Enqueued](t, "put "+queue+" job-of-"+queue+" -key k", environ)
	}
	return targetWorld{run: runLine, state: func() map[string]string { return queueStates(t, environ) }}
}

// runWorkerOnce runs qserver work until it has printed the jobs of its queues or, with -url, has failed to connect.
// It needs a process, because a worker starts its own program again as a guard.
func runWorkerOnce(t *testing.T, args, environ []string) targetResult {
	cmd := exec.Command("qserver", args...)
	cmd.Env = append(harness.Environ(), environ...)
	var worker harness.Process
	if err := worker.Exec(cmd); err != nil {
		t.Fatal(err)
	}
	defer worker.Kill()

	for queue := range strings.SplitSeq(args[1], ",") {
		if args[2] == "-url" {
			worker.Line("refused")
		} else if queue != "typo" {
			worker.Line("job-of-" + queue)
		}
	}

	cmd.Process.Signal(syscall.SIGTERM)
	<-worker.Ended
	return targetResult{exit: cmd.ProcessState.ExitCode(), stderr: worker.Output()}
}

// queueStates describes each queue and pattern that has jobs, settings or a recurring job. "paused" is a pause of its
// own, and "blocked" means that any pause applies to the queue.
func queueStates(t *testing.T, environ []string) map[string]string {
	states := make(map[string]string)
	note := func(name, fact string) { states[name] = strings.TrimSpace(states[name] + " " + fact) }

	for _, queue := range queryTarget[apitypes.Queue](t, "queues", environ) {
		if queue.Items > 0 {
			note(queue.Name, fmt.Sprint("ready=", queue.Ready))
		}
		if queue.Paused != nil {
			note(queue.Name, "blocked")
		}
	}
	for _, own := range queryTarget[struct{ Settings []apitypes.OwnSettings }](t, "set", environ)[0].Settings {
		if own.Paused != nil {
			note(own.Name, "paused")
		}
		if rate, ok := own.Settings["rate"]; ok {
			note(own.Name, "rate="+string(rate))
		}
	}
	for _, job := range queryTarget[struct{ Schedules []apitypes.RecurringJob }](t, "cron list", environ)[0].Schedules {
		note(job.Queue, "cron")
	}
	return states
}

// queryTarget runs a command line with -json, and returns the values that it prints.
func queryTarget[T any](t *testing.T, line string, environ []string) (values []T) {
	got := runTarget(t, line+" -json", environ...)
	if got.exit != 0 {
		t.Fatalf("%s: got %+v, want success", line, got)
	}

	decoder := json.NewDecoder(strings.NewReader(got.stdout))
	for {
		var value T
		if err := decoder.Decode(&value); err == io.EOF {
			return values
		} else if err != nil {
			t.Fatalf("%s: %v in %q", line, err, got.stdout)
		}
		values = append(values, value)
	}
}
