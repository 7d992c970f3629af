//go:build e2e

package differential

import "testing"

// TestSymfonyBusyWorker combines features, and uses them while a handler is running.
func TestSymfonyBusyWorker(t *testing.T) { compare(t, "symfony.md", symfonyBusyScenarios) }

var symfonyBusyScenarios = []scenario{
	{
		name: "stop-workers and a retry",
		play: symfonyPlay(`
			$this->send(new Task('job', 'if (!isOpen("once")) { open("once"); $this->stopWorkers(); throw new Exception; }'));
			$this->backlog();`, "async", "async --limit=21"),
		want: []string{"job", "job retried after attempt 1", "exit 0", "backlog x20", "job", "exit 0", symfonyEmpty},
	},
	{
		name: "SIGTERM and a pending batch that fails",
		play: symfonyPlay(`
			foreach (['good', 'bad'] as $name) $this->send(new BatchTask($name));
			$this->send(new Task('job', 'posix_kill(getmypid(), SIGTERM);'));
			$this->backlog();`, "async", "async --limit=20"),
		normalize: anyOrder,
		want:      []string{"0 left, 1 in the failure transport", "backlog x20", "bad", "bad given up after attempt 1", "exit 0 x2", "good", "job"},
	},
	{
		name: "counts with a running and a delayed message",
		play: symfonyPlay(`
			$this->send(new Task('later'), 'async', new Stamp\DelayStamp(3_600_000));
			$this->send(new Task('job', '$this->noteState();'));
			$this->backlog();`, "async --limit=21"),
		want: []string{"job", "20 left, 0 in the failure transport", "backlog x20", "exit 0", symfonyEmpty},
	},
	{
		name: "one message that fails on two transports",
		play: symfonyPlay(`
			$task = new Task('both', 'throw new Errors\UnrecoverableMessageHandlingException;');
			$this->bus->dispatch($task, [new Stamp\TransportNamesStamp(['async', 'high'])]);
			$this->backlog('high');`, "high async --failure-limit=2"),
		want: []string{"both", "both given up after attempt 1", "backlog x20", "both", "both given up after attempt 1", "exit 0", "0 left, 2 in the failure transport"},
	},
	{
		name: "rate limiter, timeout and a pending batch",
		play: symfonyPlay(`for ($i = 0; $i < 3; $i++) $this->send(new BatchTask('limited'), 'limited'); $this->backlog();`,
			"limited --limit=3", "async --limit=20"),
		want: []string{"limited x3", "exit 0", "backlog x20", "exit 0", symfonyEmpty},
	},
}
