<?php

// More tests for driver_test.php, in which a running job is canceled.

use App\{Callback, LockedScript, Postpone, Script, UniqueScript, UntilProcessingScript};
use Illuminate\Bus\{Batch, UniqueLock};
use Illuminate\Queue\Events;
use Illuminate\Queue\Middleware\WithoutOverlapping;
use Illuminate\Support\Facades\{Bus, Cache, DB, Event, Queue};

// This hook takes the lock, as a newer dispatch would.
const ON_FAILURE = 'note(lock($this) ? "failed" : "failed-but-locked");';
const CANCELED = 'catch finally chain-catch failed';

/** Dispatches a job that holds its lock, has a chain, and is the only member of a batch. */
function dispatchMember(Script $job): Batch
{
    file_put_contents(getenv('TEST_LOG'), '');
    (new UniqueLock(Cache::store()))->release(new ($job::class)()); // the manual's recipe
    same(true, lock($job));

    $job->chain([new Script()])->chainCatchCallbacks = [new Callback('chain-catch')];
    return Bus::batch([$job])
        ->then(new Callback('then'))
        ->catch(new Callback('catch'))
        ->finally(new Callback('finally'))
        ->dispatch();
}

function wantCanceled(string $case, Batch $batch, Script $job, string $notes = CANCELED): void
{
    $stored = DB::table('failed_jobs')->count();
    same(
        [$case, $notes, 'failed' => 1, 'jobs' => 0, 'stored' => 0, 'locked' => true],
        [$case, notes(), 'failed' => $batch->fresh()->failedJobs, 'jobs' => Queue::size(), 'stored' => $stored,
            'locked' => !lock($job)],
    );
}

$tests['cancellation'] = function () use ($runWorker): void {
    createTables();
    config(['logging.default' => 'silent', 'queue.connections.custom.lease' => 3]);
    config(['logging.channels.silent' => ['driver' => 'monolog', 'handler' => Monolog\Handler\NullHandler::class]]);
    Event::listen(fn (Illuminate\Log\Events\MessageLogged $event) => $event->level === 'info' || note($event->message));

    $ends = [
        'throw new Exception();' => 3,
        'throw new Exception("last try");' => 1,
        '$this->release();' => 3,
        '$this->release(); throw new Exception();' => 1,
        '$this->fail();' => 3,
        '$this->fail(); $this->release(); throw new Exception();' => 3,
        '$this->delete();' => 3,
        '$this->delete(); $this->release();' => 3,
        '$this->delete(); throw new Exception();' => 3,
        'await($this->job->isLost(...));' => 3,
        'awaitHelperReport($this->job);' => 3,
    ];
    foreach ($ends as $end => $tries) {
        $job = new UniqueScript("cancelRunningJobs(); $end", ON_FAILURE, $tries);
        $batch = dispatchMember($job->through([$overlap = new WithoutOverlapping()]));
        $runWorker(str_starts_with($end, 'await') ? 'custom --once' : '--once');
        wantCanceled($end, $batch, $job);
        same(true, Cache::lock($overlap->getLockKey($job))->get(fn (): bool => true));
    }

    // The cancellation comes after the worker has asked, and before it releases the job.
    Event::listen(fn (Events\JobExceptionOccurred $e) => $e->exception->getMessage() === 'late' && cancelRunningJobs());
    $batch = dispatchMember($job = new UniqueScript('throw new Exception("late");', ON_FAILURE, 3));
    $runWorker('--once');
    wantCanceled('late', $batch, $job, CANCELED . ' late');

    $batch = dispatchMember($job = new UntilProcessingScript('lock($this); cancelRunningJobs(); $this->release();'));
    $runWorker('--once');
    wantCanceled('a newer dispatch has the lock', $batch, $job, 'catch finally chain-catch');

    $batch = dispatchMember($job = (new UntilProcessingScript('', ON_FAILURE))->through([new Postpone()]));
    $runWorker('--once');
    wantCanceled('before the handler', $batch, $job);

    // The batch also waits for the rest of a chain, but not for a job that was appended to that.
    file_put_contents(getenv('TEST_LOG'), '');
    $chain = [new Script(), new Script('cancelRunningJobs(); $this->release();'), new Script(), new Script()];
    $chain[0]->code = '$this->chained[] = serialize(new App\Script());';
    $batch = Bus::batch([$chain])->catch(new Callback('catch'))->finally(new Callback('finally'))->dispatch();
    $runWorker('--stop-when-empty');
    same(['catch finally', 3, 3], [notes(), $batch->fresh()->failedJobs, $batch->fresh()->pendingJobs]);

    // The chain has continued, and then the count fails. The next job counts itself.
    $job = new Script('cancelRunningJobs(); $GLOBALS["refusesCount"] = true;');
    DB::beforeExecuting(function (string $query): void {
        if (str_contains($query, 'job_batches') && !empty($GLOBALS['refusesCount'])) {
            $GLOBALS['refusesCount'] = false;
            throw new Exception();
        }
    });
    $batch = Bus::batch([[$job, new Script()]])->dispatch();
    $runWorker('--stop-when-empty');
    same([1, 1], [$batch->fresh()->failedJobs, $batch->fresh()->pendingJobs]);

    // A job that returns before its worker knows has succeeded, and is counted only as that.
    foreach (['', 'usleep(150_000);'] as $work) { // only a short job's ack is sent ahead
        $batch = dispatchMember($job = new UniqueScript("cancelRunningJobs(); $work", ON_FAILURE));
        $runWorker('--once');
        same(['then finally', 0, true], [notes(), $batch->fresh()->failedJobs, lock($job)]);
        same(1, Queue::clear('default'));
    }

    // A job that has only lost its lease keeps its lock and its place in the batch, and sends no copy.
    foreach (['throw new Exception();', '$this->release();', '$this->delete(); $this->release();'] as $end) {
        $batch = dispatchMember($job = new UniqueScript("releaseRunningJobs(); $end", ON_FAILURE, 3));
        $runWorker('--once');
        matches('^qserver: .*lease lost', notes());
        same([$end, 0, false, 1], [$end, $batch->fresh()->failedJobs, lock($job), Queue::clear('default')]);
    }
};

$tests['cancellation and timeouts'] = function (): void {
    createTables();
    $env = ['STORAGE_PATH' => dirname(getenv('TEST_LOG'))];
    config(['cache.default' => 'file', 'cache.stores.file.path' => "$env[STORAGE_PATH]/cache"]);

    $code = 'cancelRunningJobs(); app("db")->beginTransaction(); posix_kill(getmypid(), SIGALRM); sleep(100);';
    foreach ([1, 3] as $tries) {
        $batch = dispatchMember($job = new UniqueScript($code, ON_FAILURE, $tries));
        same('killed', work('', $env));
        wantCanceled("$tries tries", $batch, $job);
    }
};

$tests['cancellation in an outage'] = function () use ($runWorker): void {
    require __DIR__ . '/skip_pauses.php';
    ini_set('error_log', '/dev/null');
    createTables();

    // Both the lock and the hook need Redis. The batch must not count the job again when the hook is repeated.
    $code = 'cancelRunningJobs(); refuseWrites(true); app("redis")->set("key", 1);';
    $batch = dispatchMember($job = new LockedScript($code, 'app("redis")->set("key", 1);' . ON_FAILURE));
    $runWorker('--once');
    same(['catch finally chain-catch', 2], [notes(), Queue::size()]);

    refuseWrites(false);
    $runWorker('--stop-when-empty');
    wantCanceled('outage', $batch, $job, 'catch finally chain-catch chain-catch failed');

    // The job's model is deleted along with the cancellation.
    $code = 'cancelRunningJobs(); App\LockedScript::$lacksModel = true; $this->release();';
    $batch = dispatchMember($job = new LockedScript($code, ON_FAILURE));
    $runWorker('--once');
    wantCanceled('missing model', $batch, $job);
};
