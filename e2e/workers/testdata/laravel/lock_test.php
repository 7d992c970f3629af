<?php

// More tests for driver_test.php, about the locks of unique jobs and of WithoutOverlapping.

use App\{Script, UniqueBroadcast, UniqueListener, UniqueScript, UntilProcessingScript};
use Illuminate\Console\Scheduling\Schedule;
use Illuminate\Queue\Events;
use Illuminate\Queue\Middleware\{ThrottlesExceptions, WithoutOverlapping};
use Illuminate\Support\Facades\{Cache, DB, Event, Queue};

$tests['removed unique jobs'] = function () use ($runWorker): void {
    ini_set('error_log', '/dev/null');
    createTables();
    Event::listen('changed', UniqueListener::class);
    $kinds = [
        'job' => fn () => dispatch(new UniqueScript()),
        'until processing' => fn () => dispatch(new UntilProcessingScript()),
        'broadcast' => fn () => event(new UniqueBroadcast()),
        'scheduled' => fn () => (new Schedule())->job(new UniqueScript())->run(app()),
    ];
    if (property_exists(Illuminate\Events\CallQueuedListener::class, 'shouldBeUnique')) {
        $kinds['listener'] = fn () => event('changed');
    }
    foreach ($kinds as $kind => $dispatch) {
        foreach (['first', 'after a purge'] as $when) {
            $dispatch();
            $dispatch();
            same([$kind, $when, 1], [$kind, $when, Queue::clear('default')]);
        }
    }

    $client = new Qserver\Client(getenv('QSERVER_URL'));
    $kinds['job']();
    same(true, $client->cancel('default', messages('ready', 'key')[0]));
    $kinds['job']();
    $client->bury($client->reserve('default'), 'a dead letter');
    api('queues/default/settings', 'PATCH', ['ttl' => '1s']);
    $kinds['job']();
    await(fn (): bool => Queue::size() === 0);
    same(1, api('queues/default')['expired_total']);
    api('queues/default/settings', 'PATCH', ['ttl' => '1h']);
    $kinds['job']();
    same(1, Queue::clear('default'));

    api('queues/default/pause', 'POST', ['what' => 'enqueue']);
    matches('full or paused', raised(function () use ($kinds): void {
        $kinds['job']();
    }));
    api('queues/default/resume', 'POST');
    $kinds['job']();
    same(1, Queue::clear('default'));

    // The lock stands while its job waits for a commit, is on another driver, or cannot be asked for.
    DB::transaction(function () use ($kinds): void {
        $kinds['job']();
        $kinds['job']();
    });
    same(1, Queue::clear('default'));

    $url = config('queue.connections.custom.url');
    dispatch(new UniqueScript())->onConnection('custom');
    Queue::clear('default');
    config(['queue.connections.custom.url' => '/no/such/socket']);
    (fn () => $this->connections = [])->call(app('queue'));
    $kinds['job']();
    same(0, Queue::size());
    config(['queue.connections.custom.url' => $url, 'queue.connections.void' => ['driver' => 'null']]);
    (fn () => $this->connections = [])->call(app('queue'));

    dispatch(new UniqueScript())->onConnection('void');
    $kinds['job']();
    same(0, Queue::size());
    Cache::getStore()->locks = [];
    Cache::flush();

    // So it does while the handler runs, although its message is gone, and while a copy waits.
    dispatch(new UniqueScript('cancelRunningJobs(); dispatch(new App\UniqueScript()); note(count(messages("ready")));'));
    $runWorker('--once');
    dispatch(new UniqueScript('note("run"); $this->delete(); $this->attempts() > 1 or $this->release();', tries: 2));
    $runWorker('--once');
    $kinds['job']();
    same(1, Queue::size());
    $runWorker('--once');
    same(['0 run run', []], [notes(), (fn (): array => $this->storage)->call(Cache::getStore())]);
};

$tests['notes of unique jobs'] = function () use ($runWorker): void {
    ini_set('error_log', '/dev/null');
    createTables();
    $entries = fn (): array => [(fn (): array => $this->storage)->call(Cache::getStore()), Cache::getStore()->locks];

    // Laravel 13.50 releases the lock of a dispatch that throws, and would leave a note behind.
    api('queues/default/pause', 'POST', ['what' => 'enqueue']);
    $dispatch = function (): void {
        dispatch(new UniqueScript());
    };
    foreach ([$dispatch, fn () => DB::transaction($dispatch)] as $refused) {
        matches('full or paused', raised($refused));
        same([[], []], $entries());
    }
    api('queues/default/resume', 'POST');

    // Laravel 10 keeps the lock of a job whose model is missing.
    if (class_exists(Illuminate\Log\Context\Repository::class)) {
        dispatch(new App\OrphanedJob());
        $runWorker('--once');
        same([[], [], 0, 0], [...$entries(), Queue::size(), DB::table('failed_jobs')->count()]);
    }
};

$tests['unique jobs of a producer'] = function (): void {
    ini_set('error_log', '/dev/null');
    dispatch(new UniqueScript());
    dispatch(new UniqueScript());
    $operator = new Qserver\Client(str_replace('//bob:', '//ann:', getenv('QSERVER_URL')));
    $operator->ack($operator->reserve('default'));
    same(null, $operator->reserve('default'));
    dispatch(new UniqueScript());
    same(1, $operator->counts('default')->ready);
};

// Each handler stops the cache that its middleware needs afterwards.
$tests['middleware after an outage'] = function () use ($runWorker): void {
    require __DIR__ . '/skip_pauses.php';
    ini_set('error_log', '/dev/null');
    createTables();
    config(['cache.default' => 'redis', 'cache.stores.redis' => ['driver' => 'redis']]);
    app()->forgetInstance('cache.store');
    Event::listen([Events\JobProcessed::class, Events\JobExceptionOccurred::class], fn () => refuseWrites(false));

    foreach ([new WithoutOverlapping(), new ThrottlesExceptions()] as $middleware) {
        $job = new Script('note("run"); refuseWrites(true);', 'note("failed");', tries: 1);
        dispatch($job->through([$middleware])->chain([new Script('note("next");')]));
        $runWorker('--max-jobs=2 --stop-when-empty');
        same([$middleware::class, 0], [$middleware::class, Queue::size()]);
    }
    same('run next run next', notes());
};
