<?php

// More tests for driver_test.php, in which the application's Redis refuses writes.

use App\{Callback, CommitToRedis, LockedScript, Script, UniqueScript};
use Illuminate\Database\Events\TransactionCommitted;
use Illuminate\Queue\Events;
use Illuminate\Support\Facades\{Artisan, Bus, DB, Event, Queue};
use Qserver\Internal\Outage\GiveBack;

$runWorker = fn (string $options): int => Artisan::call("queue:work --sleep=0 --timeout=0 --memory=1000 $options");

// The worker's warning ends the outage. The job's timeout must be suspended until then.
$tests['store outage'] = function (): void {
    Queue::push(new Script('
        if (notes() === "") {
            app("redis")->config("SET", "min-replicas-to-write", "1");
            app("events")->listen(function (Illuminate\Log\Events\MessageLogged $event): void {
                if (str_contains($event->message, "does not accept writes")) {
                    app("redis")->config("SET", "min-replicas-to-write", "0");
                } elseif (str_contains($event->message, "accepts writes again")) {
                    note("alarm:" . pcntl_alarm(0));
                    releaseRetries();
                }
            });
        }
        note("attempt:{$this->attempts()}");
        app("redis")->set("key", 1);', 'note("failed");', tries: 1, timeout: 100));
    artisan('queue:work --sleep=0 --max-jobs=2');
    same('attempt:1 alarm:0 attempt:1', notes());

    // The check follows a renewed login.
    $stores = new Qserver\Laravel\ApplicationStores(app());
    app('redis')->config('SET', 'requirepass', 'renewed');
    config(['database.redis.default.password' => 'renewed']);
    same('writable', $stores->all['redis default']->ask());
};

$tests['give-backs'] = function () use ($runWorker): void {
    require __DIR__ . '/skip_pauses.php';
    require __DIR__ . '/horizon_contract.php';
    ini_set('error_log', '/dev/null');
    createTables();
    config(['horizon.defaults.all.connection' => 'qserver']);
    refuseWrites(true);

    // The timeout must not count as an exception. The worker's cache outlasts it.
    $env = ['STORAGE_PATH' => dirname(getenv('TEST_LOG'))];
    $hang = 'app("redis")->get(new class { function __toString() { sleep(100); } });';
    $slow = new Script($hang, tries: 5, timeout: 2, maxExceptions: 2);
    Queue::pushOn('slow', $slow);
    same('killed', work('--queue=slow', $env));
    same([1, []], [Queue::size('slow'), glob("$env[STORAGE_PATH]/cache/*/*/*")]);

    $unique = new UniqueScript('note("attempt:{$this->attempts()}"); app("redis")->set("key", 1);', tries: 1);
    dispatch($unique);
    $events = [];
    Event::listen(['Laravel\Horizon\Events\*', 'Illuminate\Queue\Events\Job*'], function ($name) use (&$events) {
        $events[] = preg_replace('/^(Laravel.(Horizon).|Illuminate.Queue.)Events.Job/', '$2', $name);
    });
    $seen = function () use (&$events): string {
        return implode(' ', array_diff(array_splice($events, 0), ['Popping', 'Attempted']));
    };
    $runWorker('--max-jobs=1');
    same('HorizonReserved Popped Processing HorizonReleased ExceptionOccurred', $seen());
    matches('^waiting for redis: read-only: RedisException: NOREPLICAS.*\ngive-back 1 at \d+$', implode(errors()));

    // The job keeps its lock. Passing it over is not the worker's one job.
    releaseRetries();
    dispatch($unique);
    Queue::push(new Script('note("healthy");'));
    same(2, Queue::size());
    $seen();
    $runWorker('--max-jobs=1');
    same('HorizonReserved Popped Processing HorizonDeleted Processed', $seen());

    refuseWrites(false);
    releaseRetries();
    Qserver\Internal\Outage\usleep(5_000_000); // the verdict stands for some seconds
    $runWorker('--max-jobs=1');
    same('attempt:1 healthy attempt:1', notes());
    dispatch($unique);
    same(1, Queue::clear('default'));

    // The note is not the job's last failure.
    $consumer = new Qserver\Consumer(new Qserver\Client(getenv('QSERVER_URL')));
    foreach ([null, 'no paper'] as $failure) {
        Queue::pushRaw(json_encode(['job' => 'stdClass', 'data' => '', 'uuid' => "$failure", 'retryUntil' => 1]));
        $failure === null or $consumer->fail($consumer->reserve('default'), $failure, delay: 0);
        $consumer->giveBack($consumer->reserve('default'), new GiveBack('redis', 1, time() - 3600, 'refused'));
        releaseRetries();
        $runWorker('--max-jobs=1');
    }
    [$first, $second] = DB::table('failed_jobs')->orderBy('id')->pluck('exception')->all();
    matches('^[\w\\\\]+MaxAttemptsExceededException', $first);
    matches('last recorded failure was no paper in /', $second);

    // A release uses an attempt, so the next attempt has a give-back of its own.
    foreach ([null, 'no paper'] as $failure) {
        Queue::push(new Script());
        $failure === null or $consumer->fail($consumer->reserve('default'), $failure, delay: 0);
        $consumer->giveBack($consumer->reserve('default'), new GiveBack('redis', 5, time(), 'refused'));
        releaseRetries();
        Queue::pop()->release(3600);
        same([[$failure ?? 'released'], [1]], [errors(), delays()]);
        Queue::clear('default');
    }
};

// Each job's handler takes Redis down until the end of that job.
$tests['follow-ups'] = function () use ($runWorker): void {
    require __DIR__ . '/skip_pauses.php';
    ini_set('error_log', '/dev/null');
    createTables();
    Event::listen([Events\JobProcessed::class, Events\JobExceptionOccurred::class], fn () => refuseWrites(false));
    $isLocked = function (): bool {
        $lock = new Illuminate\Bus\UniqueLock(app('cache.store'));
        return !$lock->acquire($job = new LockedScript()) || $lock->release($job);
    };
    $waiting = fn (): array => [...messages('ready', 'body'), ...messages('delayed', 'body')];

    // Laravel cannot release the lock, so it does not get to the chain.
    dispatch((new LockedScript('note("a"); refuseWrites(true);'))->chain([new Script('note("secret");')]));
    $runWorker('--max-jobs=1');
    matches('^(?!.*secret).*FollowUp', implode($waiting()));
    same(true, $isLocked());
    $runWorker('--stop-when-empty');
    same(['a secret', false], [notes(), $isLocked()]);

    // It cannot dispatch the next job. That one then deletes its model, without which its lock is hard to find.
    $next = new LockedScript('note("c"); refuseWrites(true); App\LockedScript::$lacksModel = true;');
    dispatch((new Script('note("b"); refuseWrites(true);'))->chain([$next, new Script('note("d");')]));
    $runWorker('--stop-when-empty');
    LockedScript::$lacksModel = false;
    same(['a secret b c d', [], 0], [notes(), $waiting(), DB::table('failed_jobs')->count()]);
    same(false, $isLocked() && version_compare(app()->version(), '12', '>'));
    app('cache.store')->getStore()->locks = [];

    // Laravel accepts any value as the ID of a batch.
    dispatch(new Script('note("e"); $this->batchId = 42;'));
    $runWorker('--stop-when-empty');
    same(['a secret b c d e', [], 0], [notes(), $waiting(), DB::table('failed_jobs')->count()]);

    // These two are given back: one may have lost its work, and the other's follow-up finds the queue full.
    dispatch((new Script('refuseWrites(true);'))->through([new CommitToRedis()]));
    dispatch(new LockedScript('refuseWrites(true);'));
    api('queues/default/settings', 'PATCH', ['max_items' => 2]);
    $runWorker('--max-jobs=2');
    same(2, count(preg_grep('/give-back 1/', errors())));
};

// An outage interrupts a step that has already taken effect.
$tests['interrupted steps'] = function () use ($runWorker): void {
    require __DIR__ . '/skip_pauses.php';
    ini_set('error_log', '/dev/null');
    createTables();
    config(['queue.connections.qserver.block_for' => 0]);
    $drain = function () use ($runWorker): string {
        refuseWrites(false);
        for ($round = 0; $round < 5 && Queue::size() > 0; $round++) {
            app('queue.worker')->shouldQuit = false; // a lost connection stops it
            releaseRetries();
            Qserver\Internal\Outage\usleep(10_000_000);
            $runWorker('--stop-when-empty');
        }
        $notes = notes();
        file_put_contents(getenv('TEST_LOG'), '');
        return $notes;
    };
    $job = fn (string $name, string $code = ''): Script => new Script("note('$name'); $code");
    $batchOf = fn (mixed ...$jobs) => Bus::batch($jobs)
        ->progress(new Callback('progress'))->then(new Callback('then'))->finally(new Callback('finally'))->dispatch();

    // The next job is stored before a listener throws. The lock of "b" leaves the dispatch of "c" to a follow-up.
    Event::listen(Events\JobProcessed::class, fn () => refuseWrites(false));
    dispatch($job('a')->chain([new LockedScript('note("b"); refuseWrites(true);'), $job('c')]));
    $GLOBALS['onQueued'] = fn () => throw new RedisException('Connection lost');
    $runWorker('--max-jobs=8 --stop-when-empty');
    $GLOBALS['onQueued'] = null;
    same('a b c', $drain());

    // Each of these statements fails once, in this order. A batch is read before the count, and for each callback.
    $failures = [];
    DB::beforeExecuting(function (string $query) use (&$failures): void {
        if ($failures !== [] && str_contains($query, ltrim($failures[0], '+')) && array_shift($failures)[0] !== '+') {
            throw new PDOException('server closed the connection unexpectedly');
        }
    });
    $outages = [
        'before the count' => ['"pending_jobs" ='],
        'after the count' => ['+"pending_jobs" =', 'select'],
        "after a follow-up's count" => ['select', '+"pending_jobs" =', 'select'],
    ];
    foreach ($outages as $when => $statements) {
        $batch = $batchOf($job('a'), $job('b')->delay(3600));
        $failures = $statements;
        $runWorker('--stop-when-empty');
        same([$when, 1], [$when, $batch->fresh()->pendingJobs]);
        same([$when, 'a progress b progress then finally'], [$when, $drain()]);
    }

    $batch = $batchOf($job('a'));
    $failures = ['"finished_at" ='];
    same('a progress progress then finally', $drain());
    same([0, true], [$batch->fresh()->pendingJobs, $batch->fresh()->finished()]);

    // The queue has room for one follow-up.
    $batchOf([new LockedScript('note("a"); refuseWrites(notes() === "a");'), $job('b')->onQueue('other')]);
    api('queues/default/settings', 'PATCH', ['max_items' => 2]);
    $runWorker('--max-jobs=1');
    same(['a progress', 1], [$drain(), Queue::clear('other')]);

    // It has room for none, and a second run would fork the chain.
    $batchOf([$job('a'), $job('b')]);
    $failures = ['select'];
    same('a b progress', $drain());
    matches('follow-up was refused', implode(messages('dead')));

    // Nobody can tell whether a commit without a reply has taken effect.
    $batch = $batchOf($job('a'));
    Event::listen(TransactionCommitted::class, function (): void {
        Event::forget(TransactionCommitted::class);
        throw new PDOException('server closed the connection unexpectedly');
    });
    same(['a', 0], [$drain(), $batch->fresh()->pendingJobs]);
    matches("batch $batch->id may not have counted", DB::table('failed_jobs')->sole()->exception);
};

// Each pass takes half a second by the fake clock, so ten jobs stand for thousands.
$tests['passing over'] = function () use ($runWorker): void {
    require __DIR__ . '/skip_pauses.php';
    eval('namespace Qserver\Internal\Outage; function time(): int { usleep(500_000); return \time(); }');
    ini_set('error_log', '/dev/null');
    refuseWrites(true);
    $consumer = new Qserver\Consumer(new Qserver\Client(getenv('QSERVER_URL')));
    Queue::bulk(array_fill(0, 10, new Script('note("waiting");')));
    while ($job = $consumer->reserve('default')) {
        $consumer->giveBack($job, new GiveBack('redis', 5, time(), 'refused'));
    }

    // A later queue gets its turn before they have all been passed over.
    releaseRetries();
    Queue::pushOn('low', new Script('note("low");'));
    $runWorker('--queue=default,low --max-jobs=1');
    same(['low', true], [notes(), Queue::pendingSize() > 0]);

    // A worker does not take its only queue for empty.
    releaseRetries();
    Queue::push(new Script('note("last");'));
    $runWorker('--once');
    same('low last', notes());
};
