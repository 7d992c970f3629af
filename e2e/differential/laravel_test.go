//go:build e2e

package differential

import (
	"os/exec"
	"slices"
	"strings"
	"testing"

	"qserver/e2e/support/harness"
)

func TestLaravel(t *testing.T) {
	compare(t, "laravel.md", slices.Concat(laravelJobScenarios, laravelWorkerScenarios, laravelNeighbourScenarios))
}

func laravelArtisan(r *run, args ...string) *exec.Cmd {
	cmd := phpCommand(r, "laravel", []string{"artisan", "package:discover"}, append([]string{"artisan"}, args...)...)
	if r.backend == qserver {
		cmd.Env = append(cmd.Env, "QSERVER_ADMIN="+r.server.HTTP)
	}
	return cmd
}

// laravelRun runs PHP code in the application. It can use the names in testdata/laravel/helpers.php.
func laravelRun(r *run, code string) { r.finish(laravelArtisan(r, "app:run", code)) }

// laravelWork starts a worker. BOOT in env is PHP code that it runs first, and DRAIN stops it when no job is left.
func laravelWork(r *run, options string, env ...string) *harness.Process {
	cmd := laravelArtisan(r, strings.Fields("queue:work --sleep=0.05 --timeout=0 "+options)...)
	cmd.Env = append(cmd.Env, env...)
	return r.start(cmd)
}

// laravelDrain runs a worker until no job is left, and notes the final state.
func laravelDrain(r *run, options string, env ...string) {
	if status := r.awaitExit(laravelWork(r, options, append(env, "DRAIN=1")...)); status != 0 {
		r.Fatalf("the worker exited with %d", status)
	}
	laravelRun(r, "noteState();")
}

// laravelPlay returns a scenario that dispatches jobs ahead of a backlog, and runs them all in one worker.
func laravelPlay(dispatch string, env ...string) func(*run) {
	return func(r *run) {
		laravelRun(r, dispatch+"backlog();")
		laravelDrain(r, "", env...)
	}
}

var laravelJobScenarios = []scenario{
	{
		name: "WithoutOverlapping",
		play: func(r *run) {
			laravelRun(r, `
				dispatch(new Job('first', 'gate("first");'))->through([new Middleware\WithoutOverlapping('key')]);
				dispatch(new Job('second'))->through([new Middleware\WithoutOverlapping('key')]);
				backlog('gate("unlocked");');`)
			first := laravelWork(r, "--once")
			r.await("first", 1)
			second := laravelWork(r, "--tries=3", "DRAIN=1")
			r.await("backlog", 20)
			r.open("first")
			r.awaitExit(first)
			r.open("unlocked")
			r.awaitExit(second)
			laravelRun(r, "noteState();")
		},
		want: []string{"first 1", "backlog 1 x20", "second 2", "0 left, 0 in failed_jobs"},
	},
	{
		// The throttled jobs are due again before the backlog's turn comes.
		name: "RateLimited",
		play: func(r *run) {
			laravelRun(r, `
				for ($i = 0; $i < 30; $i++) {
					dispatch(new Job('limited'))->through([(new Middleware\RateLimited('api'))->releaseAfter(1)]);
				}
				dispatch(new Job('slow', 'usleep(1_100_000);'));
				backlog('open("unlimited");');`)
			laravelDrain(r, "--tries=2", `BOOT=RateLimiter::for('api', fn () => isOpen('unlimited') ? Limit::none() : Limit::perHour(2));`)
		},
		want: []string{"limited 1 x2", "slow 1", "backlog 1 x20", "limited 2 x28", "0 left, 0 in failed_jobs"},
	},
	{
		name: "ThrottlesExceptions, FailOnException and Skip",
		play: laravelPlay(`
			dispatch(new Job('throttled', '$this->attempts() > 2 or throw new Exception;', tries: 3))->through([new Middleware\ThrottlesExceptions(5)]);
			dispatch(new Job('fatal', 'throw new LogicException;', tries: 3))->through([new App\FailOnLogicException]);
			dispatch(new Job('skipped'))->through([Middleware\Skip::when(true)]);`),
		want: []string{"throttled 1", "fatal 1", "fatal failed: LogicException", "backlog 1 x20", "throttled 2", "throttled 3", "0 left, 1 in failed_jobs"},
	},
	{
		name: "retries, backoff and events",
		play: laravelPlay(`dispatch(new Job('flaky', 'throw new RuntimeException;', tries: 3, backoff: [0, 1]));`,
			`BOOT=Event::listen('Illuminate\Queue\Events\Job*', function ($name, $data) {
				if (isset($data[0]->job) && $data[0]->job->maxTries() === 3) note(class_basename($name));
			});`),
		want: slices.Concat(
			[]string{"JobPopped", "JobProcessing", "flaky 1", "JobExceptionOccurred", "JobReleasedAfterException", "JobAttempted", "backlog 1 x20"},
			[]string{"JobPopped", "JobProcessing", "flaky 2", "JobExceptionOccurred", "JobReleasedAfterException", "JobAttempted"},
			[]string{"JobPopped", "JobProcessing", "flaky 3", "flaky failed: RuntimeException", "JobFailed", "JobExceptionOccurred", "JobAttempted"},
			[]string{"0 left, 1 in failed_jobs"}),
	},
	{
		name: "retryUntil",
		play: laravelPlay(`
			dispatch(new Job('expired', retryUntil: time() - 1));
			dispatch(new Job('patient', '$this->attempts() > 2 or throw new Exception;', tries: 1, retryUntil: time() + 3600));`),
		want: []string{"expired failed: MaxAttemptsExceededException", "patient 1", "backlog 1 x20", "patient 2", "patient 3", "0 left, 1 in failed_jobs"},
	},
	{
		name: "maxExceptions",
		play: laravelPlay(`dispatch(new Job('job', '$this->attempts() % 2 ? $this->release() : throw new Exception;', tries: 9, maxExceptions: 2));`),
		want: []string{"job 1", "backlog 1 x20", "job 2", "job 3", "job 4", "job failed: Exception", "0 left, 1 in failed_jobs"},
	},
	{
		name: "failed jobs and queue:retry",
		play: func(r *run) {
			laravelPlay(`
				dispatch(new Job('throws', 'isOpen("fixed") or throw new Exception;'));
				dispatch(new Job('gives up', '$this->fail();', tries: 3));
				dispatch(new Job('released', '$this->release();'));`)(r)
			r.open("fixed")
			laravelPlay(`Artisan::call('queue:retry ' . DB::table('failed_jobs')->orderBy('id')->value('uuid'));`)(r)
		},
		want: []string{"throws 1", "throws failed: Exception", "gives up 1", "gives up failed: no reason", "released 1", "backlog 1 x20",
			"released failed: MaxAttemptsExceededException", "0 left, 3 in failed_jobs", "throws 1", "backlog 1 x20", "0 left, 2 in failed_jobs"},
	},
	{
		name: "release after delete",
		play: laravelPlay(`dispatch(new Job('job', '$this->delete(); $this->release(); $this->release();', tries: 2));`),
		want: []string{"job 1", "backlog 1 x20", "job 2", "job failed: MaxAttemptsExceededException", "0 left, 1 in failed_jobs"},
	},
	{
		name: "unique jobs",
		play: laravelPlay(`
			dispatch(new App\UniqueJob('unique', '$this->attempts() > 1 or $this->release(); dispatch(new App\UniqueJob("locked out"));', tries: 2));
			dispatch(new App\UniqueJob('duplicate'));
			dispatch(new App\UniqueUntilProcessingJob('early', 'dispatch(new App\UniqueUntilProcessingJob("let in"))->onQueue("high");'));`,
			`BOOT=Worker::popUsing('default', fn ($pop) => $pop('high') ?? $pop('default'));`),
		want: []string{"unique 1", "early 1", "let in 1", "backlog 1 x20", "unique 2", "0 left, 0 in failed_jobs"},
	},
	{
		name: "chains",
		play: laravelPlay(`
			Bus::chain([new Job('a'), new Job('b', 'throw new Exception;', tries: 2), new Job('c')])->catch(fn () => note('catch'))->dispatch();`),
		want: []string{"a 1", "backlog 1 x20", "b 1", "b 2", "catch", "b failed: Exception", "0 left, 1 in failed_jobs"},
	},
	{
		name: "batches",
		play: laravelPlay(`
			$cancelled = (new Job('cancelled'))->through([new Middleware\SkipIfBatchCancelled]);
			Bus::batch([new Job('bad', 'throw new Exception;'), $cancelled])
				->catch(fn () => note('catch'))
				->finally(fn () => note('finally'))
				->dispatch();
			Bus::batch([new Job('a', '$this->batch()->add(new Job("added"));'), new Job('b')])->then(fn () => note('then'))->dispatch();`),
		want: []string{"bad 1", "catch", "bad failed: Exception", "finally", "a 1", "b 1", "backlog 1 x20", "added 1", "then", "0 left, 1 in failed_jobs"},
	},
	{
		name: "closures, encryption and transactions",
		play: laravelPlay(`
			dispatch(fn () => throw new Exception)
				->catch(fn () => note('closure failed'));
			dispatch(new Job('secret', shouldBeEncrypted: true));
			foreach (['rollBack', 'commit'] as $end) {
				DB::beginTransaction();
				dispatch(new Job($end))->afterCommit();
				dispatch(new Job("before $end"))->beforeCommit();
				dispatch(new Job("plain $end"));
				DB::$end();
			}`),
		want: []string{"closure failed", "secret 1", "before rollBack 1", "plain rollBack 1", "before commit 1", "plain commit 1", "commit 1",
			"backlog 1 x20", "0 left, 1 in failed_jobs"},
		qserver: []string{"closure failed", "secret 1", "before rollBack 1", "before commit 1", "commit 1", "plain commit 1",
			"backlog 1 x20", "0 left, 1 in failed_jobs"},
		improvement: "a job waits for the commit of its transaction",
	},
	{
		// The jobs then run in their order, and on their first attempt.
		name: "counting and listing jobs",
		play: func(r *run) {
			laravelRun(r, `
				dispatch(new Job('released'));
				Queue::pop()->release(1800);
				dispatch(new Job('held'))->onQueue('high');
				$held = Queue::pop('high');
				dispatch(new Job('large', '/*' . str_repeat('é', 50_000) . '*/'))->onQueue('high');
				dispatch(new Job('tomorrow'))->delay(86400);
				dispatch(new Job('later'))->onQueue('high')->delay(3600);
				dispatch(new Job('first'));
				dispatch(new Job('second'));
				$describe = fn ($job) => unserialize($job->payload['data']['command'])->name . " $job->queue $job->attempts";
				foreach (['pending', 'delayed', 'reserved'] as $state) {
					$list = fn ($queue) => Queue::{$state . 'Jobs'}($queue)->map($describe)->implode(', ');
					note("$state: [{$list(null)}] [{$list('high')}] [{$list('unknown')}]");
					$all = Queue::{'all' . ucfirst($state) . 'Jobs'}();
					note(Queue::{'total' . ucfirst($state) . 'Size'}() . ' in all: ' . $all->map($describe)->sort()->implode(', '));
				}
				$job = Queue::reservedJobs('high')[0];
				note(json_encode([Queue::totalSize(), $job->name, $job->uuid === $held->uuid(), $job->createdAt->isPast()]));
				$held->delete();
				backlog();`)
			r.awaitExit(laravelWork(r, "--queue=high,default --max-jobs=23"))
		},
		want: []string{
			"pending: [first default 0, second default 0] [large high 0] []", "3 in all: first default 0, large high 0, second default 0",
			"delayed: [released default 1, tomorrow default 0] [later high 0] []", "3 in all: later high 0, released default 1, tomorrow default 0",
			"reserved: [] [held high 1] []", "1 in all: held high 1", `[7,"App\\Job",true,true]`,
			"large 1", "first 1", "second 1", "backlog 1 x20"},
	},
	{
		name: "a unique job that retries, and a chain in a batch, on a queue with a hash tag, beside a busy worker",
		play: func(r *run) {
			laravelRun(r, `
				dispatch(new Job('busy', 'gate("done");'))->onQueue('{mail}');
				dispatch(new App\UniqueJob('unique', 'throw new Exception;', tries: 2))->onQueue('{mail}');
				Bus::batch([[new Job('a'), new Job('b')]])->onQueue('{mail}')->then(fn () => note('then'))->dispatch();
				backlog();`)
			busy := laravelWork(r, "--once --queue={mail}")
			r.await("busy", 1)
			laravelRun(r, `note(json_encode([Queue::size('{mail}'), Queue::pendingJobs('{mail}')->count(), Queue::reservedJobs('{mail}')->count()]));`)
			r.awaitExit(laravelWork(r, "--queue={mail},default --max-jobs=24"))
			r.open("done")
			r.awaitExit(busy)
			laravelRun(r, `note(DB::table('failed_jobs')->value('queue'));`)
		},
		want: []string{"busy 1", "[3,2,1]", "unique 1", "a 1", "unique 2", "unique failed: Exception", "b 1", "then", "backlog 1 x20", "{mail}"},
	},
	{
		name: "queue:clear while a job runs",
		play: laravelPlay(`
			dispatch(new Job('job', 'if ($this->attempts() === 1) { note(Queue::clear("default") . " cleared"); backlog(); $this->release(); }', tries: 2));`),
		want:        []string{"job 1", "21 cleared", "backlog 1 x20", "job 2", "0 left, 0 in failed_jobs"},
		qserver:     []string{"job 1", "21 cleared", "backlog 1 x20", "0 left, 0 in failed_jobs"},
		improvement: "a job that was cleared does not return",
	},
	{
		name: "delays",
		play: func(r *run) {
			laravelRun(r, `
				dispatch(new Job('tomorrow'))->delay(now()->addDay());
				dispatch(new Job('due'))->delay(1);
				backlog();
				usleep(1_100_000);`)
			r.awaitExit(laravelWork(r, "--max-jobs=21"))
			laravelRun(r, "noteState();")
		},
		want:        []string{"backlog 1 x20", "due 1", "1 left, 0 in failed_jobs"},
		qserver:     []string{"due 1", "backlog 1 x20", "1 left, 0 in failed_jobs"},
		improvement: "a job that is due does not wait for those that were dispatched after it",
	},
}
