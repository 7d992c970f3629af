//go:build e2e

package differential

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
)

func TestSymfony(t *testing.T) {
	compare(t, "symfony.md", slices.Concat(symfonyScenarios, symfonyNeighbourScenarios))
}

func symfonyConsole(r *run, args ...string) *exec.Cmd {
	return phpCommand(r, "symfony", []string{"bin/console", "cache:warmup"}, append([]string{"bin/console"}, args...)...)
}

// symfonyRun runs PHP code as a method of testdata/symfony/src/Script.php.
func symfonyRun(r *run, code string) { r.finish(symfonyConsole(r, "app:run", code)) }

func symfonyWorker(r *run, args string) *exec.Cmd {
	return symfonyConsole(r, strings.Fields("messenger:consume --sleep=0.05 "+args)...)
}

// symfonyPlay returns a scenario that dispatches messages, runs one worker after another, and notes the final state.
func symfonyPlay(dispatch string, workers ...string) func(*run) {
	return func(r *run) {
		symfonyRun(r, dispatch)
		for _, args := range workers {
			r.note("exit %d", r.awaitExit(r.start(symfonyWorker(r, args))))
		}
		symfonyRun(r, "$this->noteState();")
	}
}

// symfonyCrash returns a scenario whose first message ends its first worker.
func symfonyCrash(code string) func(*run) {
	return func(r *run) {
		phpShortenBackoff(r, "async")
		symfonyRun(r, `$this->send(new Task('job', 'if (!isOpen("once")) { open("once"); `+code+` }')); $this->backlog();`)
		r.note("exit %d", r.awaitExit(r.start(symfonyWorker(r, "async"))))
		phpAwaitRelease(r, "async")
		symfonyPlay("", "async --limit=21")(r)
	}
}

const symfonyEmpty = "0 left, 0 in the failure transport"

var symfonyScenarios = []scenario{
	{
		name: "retry strategy and failure transport",
		play: func(r *run) {
			symfonyPlay(`$this->send(new Task('flaky', 'isOpen("fixed") or throw new Exception;')); $this->backlog();`, "async --limit=23")(r)
			r.open("fixed")
			symfonyPlay("", "failed --limit=1")(r)
		},
		want: []string{"flaky", "flaky retried after attempt 1", "backlog x20", "flaky", "flaky retried after attempt 2", "flaky", "flaky given up after attempt 3",
			"exit 0", "0 left, 1 in the failure transport", "flaky", "exit 0", symfonyEmpty},
	},
	{
		name: "retrying all failed messages",
		play: func(r *run) {
			symfonyPlay(`foreach (['a', 'b', 'c'] as $name) {
				$this->send(new Task($name), 'failed', new Stamp\SentToFailureTransportStamp('async'));
			}
			$this->backlog();`)(r)
			r.finish(symfonyConsole(r, "messenger:failed:retry", "--force", "--transport=failed"))
			symfonyPlay("", "async --limit=20")(r)
		},
		want:        []string{"20 left, 3 in the failure transport", "a", "backlog x20", "exit 0", "0 left, 2 in the failure transport"},
		qserver:     []string{"20 left, 3 in the failure transport", "a", "b", "c", "backlog x20", "exit 0", symfonyEmpty},
		improvement: "the command retries every message, where it stops after one on Redis before Symfony 8.1",
	},
	{
		name: "unrecoverable and recoverable exceptions",
		play: symfonyPlay(`
			$this->send(new Task('hopeless', 'throw new Errors\UnrecoverableMessageHandlingException;'));
			$this->send(new Task('hopeful', '@++$GLOBALS["runs"] > 3 or throw new Errors\RecoverableMessageHandlingException(retryDelay: 0);'));
			$this->backlog();`, "async --limit=25"),
		want: []string{"hopeless", "hopeless given up after attempt 1", "hopeful", "hopeful retried after attempt 1", "backlog x20", "hopeful",
			"hopeful retried after attempt 2", "hopeful", "hopeful retried after attempt 3", "hopeful", "exit 0", "0 left, 1 in the failure transport"},
	},
	{
		name: "no failure transport",
		play: func(r *run) {
			symfonyPlay(`$this->send(new Task('bad', 'throw new Exception;'), 'plain'); $this->backlog('plain');`, "plain --failure-limit=1", "plain --limit=20")(r)
			if r.backend == qserver {
				r.note("%d dead", r.server.State(r.T, "plain").Dead)
			}
		},
		want:        []string{"bad", "bad given up after attempt 1", "exit 0", "backlog x20", "exit 0", symfonyEmpty},
		qserver:     []string{"bad", "bad given up after attempt 1", "exit 0", "backlog x20", "exit 0", symfonyEmpty, "1 dead"},
		improvement: "the message is kept as a dead letter, where Redis discards it",
	},
	{
		name:        "undecodable message",
		play:        symfonyPlay(`eval('class Removed {}'); $this->send(new Removed); $this->backlog();`, "async --limit=10", "async --limit=10"),
		want:        []string{"exit 1", "backlog x10", "exit 0", "10 left, 0 in the failure transport"},
		qserver:     []string{"backlog x10", "exit 0", "backlog x10", "exit 0", symfonyEmpty},
		improvement: "the worker continues",
	},
	{
		name: "priorities and dispatch after the current bus",
		play: symfonyPlay(`
			$after = '$this->send(new Task("urgent"), "high", new Stamp\DispatchAfterCurrentBusStamp);';
			$this->send(new Task('good', $after));
			$this->send(new Task('bad', $after . 'throw new Errors\UnrecoverableMessageHandlingException;'));
			$this->backlog();
			$this->send(new Task('high'), 'high');`, "high async --limit=24"),
		want: []string{"high", "good", "urgent", "bad", "bad given up after attempt 1", "backlog x20", "exit 0", "0 left, 1 in the failure transport"},
	},
	{
		name:        "delays",
		play:        symfonyPlay(`$this->send(new Task('due'), 'async', new Stamp\DelayStamp(100)); $this->backlog(); usleep(200_000);`, "async --limit=21"),
		want:        []string{"backlog x20", "due", "exit 0", symfonyEmpty},
		qserver:     []string{"due", "backlog x20", "exit 0", symfonyEmpty},
		improvement: "a message that is due does not wait for those that were dispatched after it",
	},
	{
		name: "rate limiter",
		play: func(r *run) {
			symfonyPlay(`for ($i = 0; $i < 3; $i++) $this->send(new Task('limited'), 'limited'); $this->backlog();`, "limited async --limit=23")(r)
			_, err := os.Stat(filepath.Join(r.dir, "limited"))
			r.note("waited: %v", err == nil)
		},
		want: []string{"limited x3", "backlog x20", "exit 0", symfonyEmpty, "waited: true"},
	},
	{
		name:      "batch handler",
		play:      symfonyPlay(`foreach (['good', 'bad', 'good'] as $name) $this->send(new BatchTask($name)); $this->backlog();`, "async --limit=23"),
		normalize: anyOrder, // Messenger also flushes a batch after a time
		want:      []string{"0 left, 1 in the failure transport", "backlog x20", "bad", "bad given up after attempt 1", "exit 0", "good x2"},
	},
	{
		name: "StopWorkerException",
		play: symfonyPlay(`$this->send(new Task('stop', 'if (!isOpen("once")) { open("once"); throw new Errors\StopWorkerException; }')); $this->backlog();`,
			"async", "async --limit=21"),
		want: []string{"stop", "stop retried after attempt 1", "exit 0", "backlog x20", "stop", "exit 0", symfonyEmpty},
	},
	{
		name: "stop-workers with an idle worker",
		play: func(r *run) {
			// One process does both, so that they usually fall within one long poll.
			producer := r.start(symfonyConsole(r, "app:run", `gate('deploy'); $this->stopWorkers(); $this->backlog();`))
			cmd := symfonyWorker(r, "async")
			cmd.Env = append(cmd.Env, "HOLD_IDLE=1")
			worker := r.start(cmd)
			phpAwaitIdle(r, "async")
			r.open("deploy")
			r.awaitExit(producer)
			r.open("awake")
			r.note("exit %d", r.awaitExit(worker))
			symfonyPlay("", "async --limit=20")(r)
		},
		want: []string{"exit 0", "backlog x20", "exit 0", symfonyEmpty},
	},
	{
		name: "SIGTERM",
		play: func(r *run) {
			symfonyRun(r, `$this->send(new Task('job', 'gate("signaled"); note("finished");')); $this->backlog();`)
			worker := r.start(symfonyWorker(r, "async"))
			r.await("job", 1)
			worker.Signal(syscall.SIGTERM)
			r.open("signaled")
			r.note("exit %d", r.awaitExit(worker))
			symfonyPlay("", "async --limit=20")(r)
		},
		want: []string{"job", "finished", "exit 0", "backlog x20", "exit 0", symfonyEmpty},
	},
	{
		name: "SIGKILL",
		play: symfonyCrash("posix_kill(getmypid(), SIGKILL);"),
		want: []string{"job", "exit -1", "job", "backlog x20", "exit 0", symfonyEmpty},
	},
	{
		name:        "exit in a handler",
		play:        symfonyCrash("exit(3);"),
		want:        []string{"job", "exit 3", "job", "backlog x20", "exit 0", symfonyEmpty},
		qserver:     []string{"job", "exit 3", "backlog x20", "job", "exit 0", symfonyEmpty},
		improvement: "a handler that always exits does not hold up the backlog",
	},
	{
		name: "keepalive", // Symfony leaves the next alarm pending, and it would kill a worker that exits slowly
		play: symfonyPlay(`$this->send(new Task('long', 'sleep(100); pcntl_alarm(0); note("finished");')); $this->backlog();`, "async --keepalive=3 --limit=21"),
		want: []string{"long", "finished", "backlog x20", "exit 0", symfonyEmpty},
	},
	{
		name: "child processes",
		play: symfonyPlay(`$this->send(new Task('job', 'stopChildren();')); $this->backlog();`, "async --limit=21"),
		want: []string{"job", "Process::stop sent 15", "proc_terminate sent 15", "backlog x20", "exit 0", symfonyEmpty},
	},
	{
		name: "fork",
		play: symfonyPlay(`$this->send(new Task('job', 'forkAndWait();')); $this->backlog();`, "async --limit=21"),
		want: []string{"job", "the child exited with 7", "no child is left", "backlog x20", "exit 0", symfonyEmpty},
	},
	{
		name: "server restart",
		play: func(r *run) {
			symfonyRun(r, `$this->send(new Task('job', 'gate("restarted");')); $this->backlog();`)
			worker := r.start(symfonyWorker(r, "async --limit=21"))
			r.await("job", 1)
			r.server.Stop()
			r.startServer()
			r.open("restarted")
			r.note("exit %d", r.awaitExit(worker))
			symfonyRun(r, "$this->noteState();")
		},
		want: []string{"job", "backlog x20", "exit 0", symfonyEmpty},
	},
}
