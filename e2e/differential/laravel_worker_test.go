//go:build e2e

package differential

import (
	"strings"
	"syscall"

	"qserver/e2e/support/harness"
)

const laravelHoldIdle = `BOOT=Event::listen(Events\WorkerIdle::class, holdIdleRedisWorker(...));`

func laravelNoteExit(r *run, worker *harness.Process) { r.note("exit %d", r.awaitExit(worker)) }

// laravelCrash returns a scenario whose job ends its first worker. On Redis, such a job returns after retry_after.
func laravelCrash(job string) func(*run) {
	return func(r *run) {
		phpShortenBackoff(r, "default")
		laravelRun(r, "dispatch("+job+"); backlog();")
		laravelNoteExit(r, laravelWork(r, "", "RETRY_AFTER=1"))
		phpAwaitRelease(r, "default")
		laravelDrain(r, "")
	}
}

var laravelWorkerScenarios = []scenario{
	{
		name: "queue priorities",
		play: func(r *run) {
			laravelRun(r, `dispatch(new Job('low', 'dispatch(new Job("urgent"))->onQueue("high");')); backlog(); dispatch(new Job('high'))->onQueue('high');`)
			laravelDrain(r, "--queue=high,default")
		},
		want: []string{"high 1", "low 1", "urgent 1", "backlog 1 x20", "0 left, 0 in failed_jobs"},
	},
	{
		name: "more queues than fit a command",
		play: func(r *run) {
			var queues strings.Builder
			for c := 'a'; c <= 'z'; c++ {
				queues.WriteString(strings.Repeat(string(c), 200) + "," + strings.Repeat(string(c), 201) + ",")
			}
			worker := laravelWork(r, "--max-jobs=21 --queue=default,"+queues.String()+"last", laravelHoldIdle)
			phpAwaitIdle(r, "default")
			laravelRun(r, `backlog(); dispatch(new Job('last'))->onQueue('last');`)
			r.open("awake")
			laravelNoteExit(r, worker)
		},
		want:      []string{"backlog 1 x20", "exit 0", "last 1"},
		normalize: anyOrder,
	},
	{
		name: "popUsing with a changing order",
		play: func(r *run) {
			worker := laravelWork(r, "--max-jobs=20", "BLOCK_FOR=600", laravelHoldIdle+`
				Worker::popUsing('default', function ($pop) {
					static $queues = ['high', 'default'];
					$queues = array_reverse($queues);
					return $pop($queues[0]) ?? $pop($queues[1]);
				});`)
			phpAwaitIdle(r, "default")
			laravelRun(r, "backlog();")
			r.open("awake")
			laravelNoteExit(r, worker)
		},
		want: []string{"backlog 1 x20", "exit 0"},
	},
	{
		name: "timeout",
		play: laravelCrash(`new Job('slow', '$this->attempts() > 1 or sleep(100);', tries: 2, timeout: 3)`),
		want: []string{"slow 1", "exit -1", "backlog 1 x20", "slow 2", "0 left, 0 in failed_jobs"},
	},
	{
		name: "failOnTimeout",
		play: laravelCrash(`new Job('slow', 'sleep(100);', tries: 2, timeout: 3, failOnTimeout: true)`),
		want: []string{"slow 1", "slow failed: TimeoutExceededException", "exit -1", "backlog 1 x20", "0 left, 1 in failed_jobs"},
	},
	{
		name: "timeout in shell_exec",
		play: func(r *run) {
			laravelRun(r, `dispatch(new Job('stuck', 'shell_exec("sleep 200"); note("continued");', timeout: 3)); backlog();`)
			worker := laravelWork(r, "", "RETRY_AFTER=1")
			r.await("stuck", 1)
			if r.backend == qserver {
				laravelNoteExit(r, worker)
			}
			laravelDrain(r, "")
		},
		want:        []string{"stuck 1", "backlog 1 x20", "stuck failed: MaxAttemptsExceededException", "0 left, 1 in failed_jobs"},
		qserver:     []string{"stuck 1", "stuck failed: TimeoutExceededException", "exit -1", "backlog 1 x20", "0 left, 1 in failed_jobs"},
		improvement: "the command is killed and the worker is replaced; on Redis, both keep running",
	},
	{
		name: "timeout in a read",
		play: func(r *run) {
			laravelRun(r, `
				$block = 'posix_mkfifo($fifo = getenv("TEST_DIR") . "/fifo", 0600); fread(fopen($fifo, "r+"), 1);';
				dispatch(new Job('stuck', $block, timeout: 3, backoff: 0));
				backlog();`)
			if r.backend == qserver { // the job's own backoff must override this
				r.server.API(r.T, "PATCH queues/default/settings", map[string]string{"backoff": "fixed:2h"})
			}
			laravelWork(r, "", "RETRY_AFTER=1")
			r.await("stuck", 1)
			laravelDrain(r, "")
		},
		want: []string{"stuck 1", "backlog 1 x20", "stuck failed: MaxAttemptsExceededException", "0 left, 1 in failed_jobs"},
	},
	{
		// On Redis, the alarm is handled when the read returns. On qserver, the helper process kills the worker first.
		name: "failOnTimeout in a read",
		play: func(r *run) {
			seconds := "4"
			if r.backend == qserver {
				seconds = "200"
			}
			block := `$pair = stream_socket_pair(STREAM_PF_UNIX, STREAM_SOCK_STREAM, 0);
				stream_set_timeout($pair[0], ` + seconds + `);
				$this->attempts() > 1 or fread($pair[0], 1);`
			laravelCrash(`new Job('stuck', '` + block + `', tries: 2, timeout: 3, failOnTimeout: true)`)(r)
		},
		want:      []string{"0 left, 1 in failed_jobs", "backlog 1 x20", "exit -1", "stuck 1", "stuck failed: TimeoutExceededException"},
		normalize: anyOrder,
	},
	{
		name: "exit in a job",
		play: laravelCrash(`new Job('job', '$this->attempts() > 1 or exit(3);', tries: 2)`),
		want: []string{"job 1", "exit 3", "backlog 1 x20", "job 2", "0 left, 0 in failed_jobs"},
	},
	{
		name:        "SIGKILL",
		play:        laravelCrash(`new Job('job', '$this->attempts() > 1 or posix_kill(getmypid(), SIGKILL);', tries: 2)`),
		want:        []string{"job 1", "exit -1", "backlog 1 x20", "job 2", "0 left, 0 in failed_jobs"},
		qserver:     []string{"job 1", "exit -1", "job 2", "backlog 1 x20", "0 left, 0 in failed_jobs"},
		improvement: "the job waits neither for retry_after nor for the backlog",
	},
	{
		name: "SIGTERM",
		play: func(r *run) {
			laravelRun(r, `
				dispatch(new Job('job', 'gate("signaled"); note(app("queue.worker")->shouldQuit ? "sees the stop" : "sees no stop");'));
				dispatch(new App\InterruptibleJob('interruptible', 'gate("interrupted");'));
				backlog();`)
			for _, job := range []string{"job", "interruptible"} {
				worker := laravelWork(r, "")
				r.await(job, 1)
				worker.Signal(syscall.SIGTERM)
				r.open("signaled")
				laravelNoteExit(r, worker)
			}
			laravelDrain(r, "")
		},
		want: []string{"job 1", "sees the stop", "exit 0", "interruptible 1", "interrupted by 15", "exit 0", "backlog 1 x20", "0 left, 0 in failed_jobs"},
	},
	{
		name: "child processes",
		play: laravelPlay(`dispatch(new Job('job', 'stopChildren();'));`),
		want: []string{"job 1", "Process::stop sent 15", "proc_terminate sent 15", "backlog 1 x20", "0 left, 0 in failed_jobs"},
	},
	{
		name: "fork",
		play: laravelPlay(`dispatch(new Job('job', 'forkAndWait();'));`),
		want: []string{"job 1", "the child exited with 7", "no child is left", "backlog 1 x20", "0 left, 0 in failed_jobs"},
	},
	{
		name: "queue:restart of an idle worker",
		play: func(r *run) {
			worker := laravelWork(r, "", "BLOCK_FOR=600", laravelHoldIdle)
			phpAwaitIdle(r, "default")
			laravelRun(r, `Artisan::call('queue:restart'); backlog();`)
			r.open("awake")
			laravelNoteExit(r, worker)
			laravelDrain(r, "")
		},
		want: []string{"exit 0", "backlog 1 x20", "0 left, 0 in failed_jobs"},
	},
	{
		name: "server restart",
		play: func(r *run) {
			laravelRun(r, `dispatch(new Job('job', 'gate("restarted");')); backlog();`)
			worker := laravelWork(r, "", "DRAIN=1")
			r.await("job", 1)
			r.server.Stop()
			r.startServer()
			r.open("restarted")
			laravelNoteExit(r, worker)
			laravelRun(r, "noteState();")
		},
		want: []string{"job 1", "backlog 1 x20", "exit 0", "0 left, 0 in failed_jobs"},
	},
	{
		// Retrying for the URL's time would outlast the test.
		name: "failover connection",
		play: func(r *run) {
			r.url = strings.Replace(r.url, "retry=50", "retry=600", 1)
			producer := r.start(laravelArtisan(r, "app:run", `
				Event::listen(Events\QueueFailedOver::class, fn () => note('failed over'));
				dispatch(new Job('stored'))->onConnection('failover');
				backlog();
				note('dispatched');
				gate('stopped');
				dispatch(new Job('diverted'))->onConnection('failover');
				dispatch(new Job('diverted'))->onConnection('failover');`))
			r.await("dispatched", 1)
			r.server.Stop()
			r.open("stopped")
			laravelNoteExit(r, producer)
			r.startServer()
			laravelDrain(r, "failover")
		},
		want: []string{"dispatched", "failed over", "diverted 1 x2", "exit 0", "stored 1", "backlog 1 x20", "0 left, 0 in failed_jobs"},
	},
}
