<?php

// More tests for driver_test.php: what a team's tools ask of the driver.

use App\Script;
use Illuminate\Queue\{DatabaseQueue, Jobs\InspectedJob, RedisQueue};
use Illuminate\Support\Facades\{Artisan, DB, Event, Queue};
use Laravel\Horizon\Events\JobPushed;

$connect = function (string $name, array $options): Qserver\Laravel\QserverQueue {
    config(["queue.connections.$name" => $options + config('queue.connections.qserver')]);
    return Queue::connection($name);
};

$tests['totals'] = function () use ($connect): void {
    $shared = array_intersect(get_class_methods(RedisQueue::class), get_class_methods(DatabaseQueue::class));
    $forTheirJobClasses = ['deleteReserved', 'deleteAndRelease'];
    same([], array_values(array_diff($shared, get_class_methods(Queue::connection()), $forTheirJobClasses)));

    $totals = fn ($q) => [$q->totalSize(), $q->totalPendingSize(), $q->totalDelayedSize(), $q->totalReservedSize()];
    $shop = $connect('shop', ['url' => getenv('QSERVER_URL') . '&prefix=shop.', 'admin' => 'not needed']);
    same([0, 0, 0, 0], $totals($shop));
    foreach (['mail', 'mail_ready', 'mail_total', '0', '7', ...array_map(fn ($n) => "q$n", range(1, 120))] as $name) {
        $shop->pushOn($name, new Script());
    }
    $shop->laterOn('mail', 3600, new Script());
    $shop->laterOn('7', 3600, new Script());
    $running = $shop->pop('mail');
    Queue::pushOn('shopping', new Script());
    same([[127, 124, 2, 1], [128, 125, 2, 1]], [$totals($shop), $totals(Queue::connection())]);

    await(fn () => api('queues/shop.mail')['oldest_ms'] >= 2100);
    $start = time();
    $shop->pushOn('mail', new Script());
    same(true, $shop->creationTimeOfOldestPendingJob('mail') >= $start - 1); // not that of the running job

    // A follower learns of a queue later than the client that created it.
    $blog = $connect('blog', ['url' => getenv('QSERVER_URL') . '&prefix=blog.']);
    foreach (range(1, 3) as $count) {
        $blog->pushOn("new$count", new Script());
        same($count, $blog->totalSize());
    }

    $invalidDefault = $connect('odd', ['url' => getenv('QSERVER_URL') . '&prefix=blog.', 'queue' => 'high, low']);
    same(3, $invalidDefault->totalSize());
};

$tests['unknown counts'] = function () use ($connect): void {
    Queue::push(new Script());
    $methods = preg_grep('/size$|^all.*Jobs$|^readyNow$|^creationTime/i', get_class_methods(Queue::connection()));
    same(13, count($methods));
    foreach ($methods as $method) {
        matches('lacks the right', "$method: " . raised(fn () => Queue::$method()));
    }

    $counted = $connect('counted', ['url' => getenv('QSERVER_URL') . '&prefix=counted.']);
    same(0, $counted->totalSize());
    $counted->bulk([new Script(), new Script()]);
    same('integer', gettype($counted->creationTimeOfOldestPendingJob()));
    $running = $counted->pop();
    same([2, null], [$counted->totalSize(), $counted->creationTimeOfOldestPendingJob()]);
    $running->delete();
};

$tests['listing'] = function () use ($connect): void {
    if (!class_exists(InspectedJob::class)) {
        matches('version of Laravel cannot list jobs', raised(fn () => Queue::pendingJobs()));
        return;
    }
    $code = fn (InspectedJob $job): string => unserialize($job->payload['data']['command'])->code;
    $numbers = array_map(strval(...), range(1, 2100));
    Queue::pushRaw('not a job');
    Queue::bulk(array_map(fn (string $n) => new Script($n), $numbers));
    same($numbers, Queue::pendingJobs()->map($code)->all());
    same(['1', '2'], Queue::lazyPendingJobs()->take(2)->map($code)->all());
    same(['1'], Queue::lazyPendingJobs('{default}')->take(1)->map($code)->all());
    $queue = api('queues/default');
    same([2101, 0, 0], [$queue['ready'], $queue['delivered_total'], $queue['gets_total']]);

    $shop = $connect('shop', ['url' => getenv('QSERVER_URL') . '&prefix=shop.']);
    $large = str_repeat('x', 200_000);
    $shop->pushOn('7', (new Script($large))->onGroup('a b&c'));
    $shop->laterOn('{a%b?}', 3600, new Script('later'));
    same([['7', $large]], $shop->allPendingJobs()->map(fn ($job) => [$job->queue, $code($job)])->all());
    same(['a%b?'], $shop->allDelayedJobs()->pluck('queue')->all());
    same(['later'], $shop->lazyDelayedJobs('{a%b?}')->map($code)->all());

    Queue::bulk(array_fill(0, 400, new Script($large)), queue: 'backlog');
    ini_set('memory_limit', (memory_get_usage(true) >> 20) + 48 . 'M');
    matches('do not fit.*lazyPendingJobs', raised(fn () => Queue::pendingJobs('backlog')));
    same(400, Queue::lazyPendingJobs('backlog')->count());

    matches('expected host:port', raised(fn () => $connect('typo', ['admin' => 'q1'])->pendingJobs()));
};

$tests['horizon'] = function () use ($connect): void {
    require __DIR__ . '/horizon_contract.php';
    ini_set('error_log', '/dev/null');
    createTables();
    config(['horizon.environments.production.mail.connection' => 'qserver', 'horizon.defaults' => []]);
    $events = [];
    Event::listen('Laravel\Horizon\Events\*', function (string $name, array $data) use (&$events): void {
        $events[] = $data[0];
        $data[0] instanceof JobPushed and note(Queue::size($data[0]->queue));
    });
    $seen = function () use (&$events): string {
        return implode(', ', array_map(fn (object $event) => $event->describe(), array_splice($events, 0)));
    };

    Queue::pushOn('mail', new Script('$this->attempts() > 1 or $this->release();', tries: 2));
    Queue::bulk([new Script('throw new Exception("no paper");', tries: 2)], queue: 'mail');
    Queue::laterOn('mail', 3600, new Script());
    same('Pushed qserver:mail, Pushed qserver:mail, Pushed qserver:mail', $seen());
    same('0 1 2', notes()); // each before its enqueue
    same([2, 0], [Queue::readyNow('mail'), Queue::readyNow()]);

    Artisan::call('queue:work --queue=mail --sleep=0 --stop-when-empty --timeout=0 --memory=1000');
    $failed = end($events);
    same('Reserved 1, Released 1, Reserved 1, Released 1, Reserved 2, Deleted 2, Reserved 2, Deleted 2, Failed 2', $seen());
    same(['no paper', true, [Script::class]], [$failed->error->getMessage(), $failed->job->hasFailed(), $failed->payload['tags']]);

    Queue::pushRaw(json_encode(['attempts' => 0] + $failed->payload), $failed->queue); // the Retry button
    Queue::pushRaw('{"job": "Other", "data": []}', 'mail');
    same('Pushed qserver:mail', $seen());
    $job = Queue::pop('mail');
    same([1, 1], [$job->attempts(), Queue::readyNow('mail')]);
    $job->release(60);
    same([60, 'Reserved 1, Released 1'], [end($events)->delay, $seen()]);
    same([3, 0], [Queue::clear('mail'), Queue::readyNow('mail')]);

    config(['horizon.defaults.quiet.connection' => 'quiet']);
    $connect('quiet', ['horizon' => false])->push(new Script());
    Queue::connection('custom')->push(new Script());
    same('', $seen());

    Event::listen(JobPushed::class, fn () => throw new RedisException('Redis is down'));
    Event::listen(function (Illuminate\Log\Events\MessageLogged $event) use (&$warning): void {
        $warning = $event->message;
    });
    Queue::pushOn('mail', new Script());
    same(1, Queue::readyNow('mail'));
    matches('reports no jobs to Horizon.*Redis is down', $warning);
};

// The expected values are those of Horizon 5.29 on Redis, except that a listener's error is thrown there.
$tests['horizon records'] = function (): void {
    require __DIR__ . '/horizon_contract.php';
    createTables();
    config(['horizon.defaults.all.connection' => 'qserver']);
    $watch = app()->instance(Laravel\Horizon\Stopwatch::class, new Laravel\Horizon\Stopwatch());
    Event::listen(fn (Laravel\Horizon\Events\JobReserved $event) => $watch->timers[$event->payload['uuid']] = 1);

    Queue::push(new Script());
    $job = Queue::pop();
    $job->delete();
    $job->release();
    $copy = Queue::pop();
    $copy->fail();
    same([true, 2, []], [$copy->payload()['silenced'], $copy->attempts(), $watch->timers]);

    noteWarnings();
    Event::listen(fn (JobPushed $event) => $event->queue === 'bad' ? throw new LogicException('bug') : note('pushed'));
    Queue::pushOn('bad', new Script());
    Queue::push(new Script());
    same('bug pushed', notes());
};

// As on Redis, a job has the queue name that the worker was given. Horizon's metrics and queue:pause go by it.
$tests['hash tags'] = function (): void {
    $command = [PHP_BINARY, 'artisan', 'queue:work', 'custom', '--queue={high},{mail}', '--sleep=0', '--max-jobs=1'];
    api('queues/mail/settings', 'PATCH', ['backoff' => 'fixed:1s']); // creates the queue
    $worker = new Symfony\Component\Process\Process($command, base_path(), ['BLOCK_FOR' => 600], timeout: 150);
    $worker->start();
    await(fn () => api('queues/mail')['waiters'] === 1 || !$worker->isRunning());
    Queue::pushOn('{mail}', new Script('note($this->job->getQueue());'));
    $worker->wait();
    same('{mail}', notes());
};

$tests['wrong port'] = function (): void {
    $env = ['QSERVER_URL' => getenv('QSERVER_HTTP') . '?timeout=60'];
    $worker = new Symfony\Component\Process\Process([PHP_BINARY, 'artisan', 'queue:work', '--once'], base_path(), $env);
    same(1, $worker->setTimeout(150)->run());
    matches('memcached port', $worker->getOutput() . $worker->getErrorOutput());
};

$tests['horizon balance'] = function (): void {
    require __DIR__ . '/horizon_contract.php';
    $sizes = fn (): array => (new Laravel\Horizon\AutoScaler())->sizes('default', 'mail');
    api('queues/default/settings', 'PATCH', ['group_limit' => 'ordered']);
    Queue::bulk(array_fill(0, 20, new App\TenantScript()));
    Queue::bulk(array_fill(0, 5, new Script()), queue: 'mail');
    same([20, 5], $sizes());
    $job = Queue::pop();
    same([[1, 5], 19], [$sizes(), Queue::readyNow()]); // the dashboard shows the whole backlog
    $job->release(3600);
    api('queues/mail/pause', 'POST', ['reason' => 'deploy']);
    same([0, 0], $sizes());
};

$tests['horizon in an outage'] = function () use ($connect): void {
    ini_set('error_log', '/dev/null');
    $warnings = [];
    Event::listen(function (Illuminate\Log\Events\MessageLogged $event) use (&$warnings): void {
        $warnings[] = $event->message;
    });
    $queue = $connect('patient', ['url' => getenv('QSERVER_URL') . '&retry=600']); // longer than a test may take
    $queue->bulk([new Script(), new Script()]);
    same([2, 0], [$queue->readyNow(), $queue->readyNow('mail')]);

    posix_kill($server = api('status')['pid'], SIGTERM);
    await(fn () => !posix_kill($server, 0));
    same([2, 0, 2], [$queue->readyNow(), $queue->readyNow('mail'), $queue->readyNow('default')]);
    matches('Horizon gets the last known queue sizes', $warnings[0]);
    matches('127.0.0.1', raised(fn () => $queue->readyNow('new'))); // a dashboard must not show 0
};

$tests['moving over'] = function (): void {
    createTables();
    DB::unprepared('create table jobs (id integer primary key, queue, payload, attempts, reserved_at, available_at, created_at)');
    foreach (['redis', 'database'] as $old) {
        Queue::connection($old)->push(new Script("note('$old');"));
        Queue::connection($old)->later(($old === 'redis' ? 2 : 5) * 3600, new Script());
    }
    eval('use Illuminate\Support\Facades\{DB, Queue};' . getenv('RECIPES'));
    work('redis');
    work();
    same([0, 0], [Queue::connection('redis')->size(), Queue::connection('database')->size()]);
    same(['redis database', [2, 5]], [notes(), delays()]);
};
