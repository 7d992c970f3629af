<?php

// Runs the test named by $case, with its own server and database.

use App\InterruptibleScript;
use App\Script;
use Illuminate\Contracts\Debug\ExceptionHandler;
use Illuminate\Queue\{Events, TimeoutExceededException, Worker, WorkerOptions};
use Illuminate\Support\Facades\{Artisan, Bus, DB, Event, Notification, Queue};
use Symfony\Component\Process\Process;

$tests['failed job store'] = function (): void {
    createTables();
    Queue::push(new Script('note("run"); notes() === "run" and throw new Exception("no paper");', 'note("failed");'));
    Queue::push(new Script('$this->fail("given up");', 'throw new Exception("the hook broke");'));
    work();
    matches('no paper.*given up', implode(DB::table('failed_jobs')->orderBy('id')->pluck('exception')->all()));
    same([0, []], [Queue::size(), messages('dead')]);
    artisan('queue:retry ' . DB::table('failed_jobs')->orderBy('id')->value('uuid'));
    work();
    same('run failed run', notes());
    same([0, [], 1], [Queue::size(), messages('dead'), DB::table('failed_jobs')->count()]);
};

$tests['refused release after delete'] = function (): void {
    createTables();
    Queue::push(new Script('$this->delete(); $this->release();', 'note("failed");'));
    api('queues/default/pause', 'POST', ['what' => 'enqueue']);
    work();
    matches('full or paused', (string) DB::table('failed_jobs')->value('exception'));
    same([1, 'failed'], [DB::table('failed_jobs')->count(), notes()]);
};

$tests['releases at max_deliveries'] = function (): void {
    createTables();
    api('queues/default/settings', 'PATCH', ['max_deliveries' => 2]);
    Queue::push(new Script('note($this->attempts()); $this->release();', 'note("failed");', tries: 5));
    work();
    same(['1 2 3 4 5 failed', []], [notes(), messages('dead')]);

    // Laravel's limit also decides after exceptions, and an ordered group keeps its order.
    api('queues/default/settings', 'PATCH', ['group_limit' => 'ordered']);
    $throw = 'note($this->attempts()); throw new Exception("no paper");';
    $patient = new Script("if (\$this->attempts() < 5) { $throw }", tries: 1);
    $patient->retryUntil = time() + 3600;
    $jobs = [
        '1 2 3 4' => [$patient],
        '1 2 3 failed' => [new Script($throw, 'note("failed");', tries: 0, maxExceptions: 3)],
        '1 2 3 failed next' => [new App\TenantScript($throw, 'note("failed");', 3), new App\TenantScript('note("next");')],
    ];
    foreach ($jobs as $notes => $bulk) {
        file_put_contents(getenv('TEST_LOG'), '');
        Queue::bulk($bulk);
        work();
        same([$notes, []], [notes(), messages('dead')]);
    }

    // Only the queue's limit ends a job that kills its worker, unless Laravel sees that and has one.
    api('queues/default/settings', 'PATCH', ['max_deliveries' => 1]);
    $timeOut = 'posix_kill(getmypid(), SIGALRM); sleep(100);';
    Queue::push(new Script($timeOut, tries: 2, backoff: 3600));
    Queue::push(new Script($timeOut, tries: 0));
    Queue::push(new Script('exit;', tries: 0));
    array_map(work(...), ['', '', '']);
    same([1], delays());
    matches('^Timeout.*\|Exit', implode('|', messages('dead')));
};

// A job that the server has taken back gets no copy.
$tests['lost reservations'] = function (): void {
    createTables();
    noteWarnings();
    foreach ([2, 1] as $limit) {
        api('queues/default/settings', 'PATCH', ['max_deliveries' => $limit]);
        foreach (['release', 'delete release', 'fail release'] as $calls) {
            file_put_contents(getenv('TEST_LOG'), '');
            $id = Queue::push(new Script());
            $job = Queue::pop();
            (new Qserver\Client(getenv('QSERVER_URL')))->requeue($job->delivery);
            array_map(fn (string $call) => $job->$call(), explode(' ', $calls));
            same([$calls, [(int) $id], 1], [$calls, messages('ready', 'id'), Queue::clear('default')]);
            same([$calls, 1], [$calls, substr_count(notes(), 'lease lost')]);
        }
    }
};

// With $killOnTimeout off, the worker of newer versions throws into the handler after JobTimedOut.
$tests['timeout without a kill'] = function (): void {
    ini_set('error_log', '/dev/null');
    $worker = new class (app('queue'), app('events'), app(ExceptionHandler::class), fn () => false) extends Worker {
        public static $killOnTimeout = false;
    };
    app()->instance('queue.worker', $worker);
    if (!property_exists(Worker::class, 'killOnTimeout')) {
        Event::listen(fn (Events\JobTimedOut $event) => throw TimeoutExceededException::forJob($event->job));
    }

    $timeOut = 'posix_kill(getmypid(), SIGALRM); sleep(100);';
    Queue::push(new Script("raised(function () { $timeOut }); note(count(messages('reserved')));", tries: 2));
    Queue::push(new Script("note(\$this->attempts()); $timeOut", 'note("failed");', tries: 2));
    $worker->daemon('qserver', 'default', new WorkerOptions(memory: 1000, sleep: 0, stopWhenEmpty: true));
    same(['1 1 2 failed', 0], [notes(), Queue::size()]);
};

$tests['failure statistics'] = function (): void {
    createTables();
    Queue::push(new Script('throw new Exception("no paper");', tries: 2));
    Queue::push(new Script('$this->attempts() > 1 or $this->release();', tries: 2));
    work();
    $queue = api('queues/default');
    same([2, 1, 0], [$queue['failed_attempts_total'], $queue['handled_failures_total'], $queue['dead']]);
    [$group] = api('queues/default/failures')['failures'];
    same(Script::class, $group['class']);
    matches('^Exception: no paper', $group['last_error']);
};

$tests['dead letters'] = function (): void {
    Queue::push(new Script('throw new Exception("no table");'));
    Queue::push(new Script('$this->job->markAsFailed();'));
    work();
    createTables();
    Queue::push(new Script('note($this->attempts()); throw new Exception("no store");', 'note("failed");', tries: 2));
    work(env: ['QUEUE_FAILED_DRIVER' => 'null']);
    matches('^Exception: no table.*\|ManuallyFailed.*\|Exception: no store', implode('|', messages('dead')));
    same(['1 2 failed', 0, 0], [notes(), Queue::size(), DB::table('failed_jobs')->count()]);
};

$tests['crashes'] = function (): void {
    createTables();
    Queue::push(new Script('beginLostTransaction(); app("db")->beginTransaction(); sleep(100);', timeout: 1));
    $timeOut = 'posix_kill(getmypid(), SIGALRM); sleep(100);';
    Queue::push(new Script($timeOut, tries: 2, backoff: 3600));
    Queue::push(new Script($timeOut, tries: 2));
    Queue::push(new Script($timeOut, tries: 2));
    api('queues/default/settings', 'PATCH', ['backoff' => 'fixed:3h']);
    same(['killed', 'killed', 'killed', 'killed'], [work(), work('--backoff=9'), work('--backoff=7200,9'), work()]);
    same([1, 2, 3], delays());
    matches('TimeoutExceededException', DB::table('failed_jobs')->sole()->exception);
    same([], messages('dead'));
    same(array_fill(0, 3, 'Timeout: App\Script has timed out'), messages('delayed'));
    api('queues/default/settings', 'PATCH', ['backoff' => 'fixed:1ms']);
    DB::table('failed_jobs')->delete();
    Queue::clear('default');

    Queue::push(new Script('note("run"); posix_kill(getmypid(), SIGKILL);'));
    same('killed', work());
    artisan('queue:work --sleep=0 --max-jobs=1');
    matches('WorkerLost.*attempted too many times', DB::table('failed_jobs')->sole()->exception);
    same(['run', 0], [notes(), Queue::size()]);
};

$tests['delays and backoff'] = function (): void {
    api('queues/default/settings', 'PATCH', ['backoff' => 'fixed:2h']);
    Queue::later(now()->addDays(40), new Script());
    Queue::later(new DateInterval('PT5H'), new Script());
    Queue::later(-1, new Script('$this->release(now()->addHours(3)); $this->delete();'));
    Queue::push(new Script('throw new Exception;', backoff: 3600));
    Queue::push(new Script('note($this->attempts()); notes() === "1" and throw new Exception;', backoff: 0));
    Queue::pushRaw(json_encode(['job' => 'Missing', 'data' => '', 'delay' => 9 * 3600]));
    work('--tries=2');
    same([[1, 2, 3, 5, 960], '1 2'], [delays(), notes()]);
};

$tests['unsettled job'] = function (): void {
    api('queues/default/settings', 'PATCH', ['backoff' => 'fixed:2h']);
    Queue::push('Illuminate\Support\Fluent@ignore'); // accepts any method
    Queue::push(new Script(Artisan::class . '::call("queue:work --queue=inner --sleep=0 --once"); note("outer");'));
    Queue::pushOn('inner', new Script('note("inner");'));
    work();
    matches('^Unsettled', implode(messages('delayed')));
    same(['inner outer', 1], [notes(), Queue::size()]);
};

$tests['transactions and batches'] = function (): void {
    createTables();
    $events = [];
    Event::listen(Events\JobQueueing::class, function (Events\JobQueueing $event) use (&$events): void {
        $events[] = $event->job::class;
    });
    Event::listen(Events\JobQueued::class, function (Events\JobQueued $event) use (&$events): void {
        $events[] = (int) $event->id;
    });
    $queue = Queue::connection('custom');
    foreach (['rollBack' => 0, 'commit' => 3] as $end => $size) {
        DB::beginTransaction();
        $queue->push(new Script());
        $queue->bulk([new Script(), new Script()]);
        same(0, $queue->size());
        DB::$end();
        same($size, $queue->size());
    }
    [$a, $b, $c] = messages('ready', 'id');
    same([Script::class, $a, Script::class, Script::class, $b, $c], $events); // the bulk is one pipeline

    $lock = new Illuminate\Bus\UniqueLock(app('cache.store'));
    if (method_exists($queue, 'registerRollbackCallbacksForJobsThatDispatchAfterCommit')) {
        same(true, $lock->acquire($unique = new App\UniqueScript()));
        DB::beginTransaction();
        $queue->bulk([$unique]);
        DB::rollBack();
        same(true, $lock->acquire(new App\UniqueScript()));
    }

    $batch = Bus::batch([new Script('note("a");'), [new Script('note("b");'), new Script('note("c");')]]);
    $batch = $batch->onConnection('custom')->dispatch();
    Queue::bulk([(new Script())->delay(3600)]);
    work();
    same(['a b c', true, [1]], [notes(), $batch->fresh()->finished(), delays()]);

    $events = [];
    api('queues/default/settings', 'PATCH', ['max_items' => 2]);
    matches('full or paused .messages confirmed: 1', raised(fn () => Queue::bulk([new Script(), new Script()])));
    same([Script::class, Script::class, ...messages('ready', 'id')], $events);
};

$tests['several queues'] = function (): void {
    // Runs a round as the worker does, and returns the queue of its job. A needless wait would outlast the test.
    config(['queue.connections.custom.block_for' => 600]);
    $round = function (string $names, string $connection = 'custom'): ?string {
        event(new Events\JobPopping($connection));
        foreach (explode(',', $names) as $name) {
            if ($job = Queue::connection($connection)->pop($name)) {
                event(new Events\JobPopped($connection, $job));
                $job->delete();
                return $job->getQueue();
            }
        }
        return null;
    };
    same(null, $round('high,low'));
    Queue::bulk([new Script(), new Script()], queue: 'low');
    same(['low', 'low'], [$round('high,low'), $round('high,low')]);
    Queue::laterOn('high', 1, new Script());
    same('high', $round('high,low'));
    same(null, Queue::connection('custom')->pop('low'));

    Queue::bulk([new Script(), new Script()], queue: 'resumed'); // only the first round waits too early
    same(['resumed', 'resumed'], [$round('high,low,resumed', 'qserver'), $round('high,low,resumed')]);

    // Laravel 14 takes the arguments in this order.
    app()->instance('queue', new class {
        public function isPaused(string $queue, ?string $connection = null): bool
        {
            return [$connection, $queue] === ['custom', 'low'];
        }
    });
    $worker = app(Qserver\Laravel\WorkerListener::class);
    $worker->beforeWait();
    same([true, false], [$worker->mayStart('high'), $worker->mayStart('low')]);
};

$tests['idle worker'] = function (): void {
    config(['queue.connections.qserver.block_for' => 600]);
    $rounds = 0;
    Queue::looping(function () use (&$rounds): void {
        if (++$rounds === 2) {
            Queue::laterOn('high', 1, new Script('note("run");'));
        }
    });
    Artisan::call('queue:work --queue=high,low --sleep=0 --max-jobs=1');
    same([2, 'run'], [$rounds, notes()]);

    // No two rounds in a row have the same queue, so none can long-poll.
    Worker::popUsing('rotating', function (Closure $pop) use (&$rounds): mixed {
        return $pop('queue' . $rounds % 2);
    });
    $rounds = 10;
    Artisan::call('queue:work --name=rotating --sleep=0 --max-time=1');
    same(true, $rounds < 50);

    if (method_exists(app('queue'), 'pause')) {
        Artisan::call('queue:pause qserver:default');
        $rounds = 10;
        Artisan::call('queue:work --sleep=0 --max-time=1');
        matches('^1[12]$', (string) $rounds);
    }
};

$tests['pauses during a long poll'] = function (): void {
    $env = ['BLOCK_FOR' => '600', 'STORAGE_PATH' => dirname(getenv('TEST_LOG'))];
    mkdir("$env[STORAGE_PATH]/framework");
    api('queues/default/settings', 'PATCH', ['backoff' => 'fixed:2h']); // so that the API knows the empty queue
    $pauses = [
        'SIGUSR2' => fn (Process $worker) => $worker->signal(SIGUSR2),
        'queue:restart' => fn () => artisan('queue:restart', $env),
        'down' => fn () => file_put_contents("$env[STORAGE_PATH]/framework/down", '{}'),
    ];
    if (method_exists(app('queue'), 'pause')) {
        $pauses['queue:pause'] = fn () => artisan('queue:pause custom:default', $env);
    }
    foreach ($pauses as $name => $pause) {
        $worker = new Process([PHP_BINARY, 'artisan', 'queue:work', 'custom', '--sleep=0'], base_path(), $env);
        $worker->start();
        await(fn () => api('queues/default')['waiters'] === 1);
        $pause($worker);
        Queue::push(new Script("note('ran after $name');"));
        await(fn () => Queue::reservedSize() === 0);
        $worker->stop(0, SIGKILL);
        same(['', [0]], [notes(), messages('ready', 'deliveries')]);
        Queue::clear('default');
        @unlink("$env[STORAGE_PATH]/framework/down");
    }
};

$tests['failover'] = function (): void {
    if (!class_exists(Illuminate\Queue\FailoverQueue::class)) {
        return;
    }
    $silent = stream_socket_server('tcp://127.0.0.1:0'); // like a frozen server, it completes connections
    $host = stream_socket_get_name($silent, false);
    $url = "qserver://$host";
    config([
        'queue.connections.frozen' => ['driver' => 'qserver', 'url' => "$url,$host?timeout=600&retry=600"],
        'queue.connections.both' => ['driver' => 'failover', 'connections' => ['frozen', 'qserver']],
        'queue.connections.brief' => ['driver' => 'qserver', 'url' => "$url?timeout=0.1&retry=1"],
        'queue.connections.other' => ['driver' => 'failover', 'connections' => ['brief', 'qserver']],
    ]);
    Queue::connection('both')->push(new Script());
    same(1, Queue::size());

    $start = hrtime(true); // without a fallback, a dispatch keeps trying
    matches('nothing was sent', raised(fn () => Queue::connection('brief')->push(new Script())));
    same(true, hrtime(true) - $start >= 1e9);
};

$tests['signals'] = function (): void {
    $code = 'posix_kill(getmypid(), SIGTERM); note(app("queue.worker")->shouldQuit ? "seen" : "deferred");';
    Queue::bulk([new Script($code), new Script($code)]);
    work('custom', ['DEFER_SIGNALS' => 'true']);
    work();
    same('deferred seen', notes());
    if (interface_exists(Illuminate\Contracts\Queue\Interruptible::class)) {
        Queue::push(new InterruptibleScript($code));
        work('custom', ['DEFER_SIGNALS' => 'true']);
        same('deferred seen interrupted seen', notes());
    }
    same(0, Queue::size());
};

$tests['commands'] = function (): void {
    $queue = Queue::connection();
    same([0, null], [$queue->size(), $queue->creationTimeOfOldestPendingJob()]);
    $start = time();
    $queue->bulk([new Script(), new Script(), new Script(), new Script()]);
    $queue->later(3600, new Script());
    $queue->later(3600, new Script());
    $job = $queue->pop();
    same([3, 2, 1], [$queue->pendingSize(), $queue->delayedSize(), $queue->reservedSize()]);
    same(true, in_array($queue->creationTimeOfOldestPendingJob(), range($start - 1, time()), true));
    matches('default.*\[6\] ALERT', artisan('queue:monitor default --max=6'));
    $job->release();
    matches('Cleared 6 jobs', artisan('queue:clear'));
    same(0, $queue->size());

    if (method_exists(app('queue'), 'forward')) {
        Queue::forward('old', 'new');
        $queue->pushOn('old', new Script());
        same(1, api('queues/new')['ready']);
    }
    $queue->pushOn(App\QueueName::Mail, new Script('note("cached");'));

    matches('does not support getRedis', raised(fn () => Queue::getRedis()));
    matches('invalid queue name', raised(fn () => Queue::pushOn('mail/pri=1', new Script())));
    matches('\[lease\] must be', work('custom', ['LEASE' => 'soon']));
    config(['queue.connections.typo' => ['driver' => 'qserver', 'after_comit' => true]]);
    matches('no option \[after_comit\]', raised(fn () => Queue::connection('typo')));
    config(['queue.connections.port' => ['driver' => 'qserver', 'admin' => 1978]]);
    matches('\[admin\] must be an address', raised(fn () => Queue::connection('port')));
    config(['queue.connections.moved' => ['driver' => 'qserver'] + config('queue.connections.redis')]);
    same(0, Queue::connection('moved')->size());
    $warnings = '';
    Event::listen(Illuminate\Log\Events\MessageLogged::class, function (object $event) use (&$warnings): void {
        $warnings .= $event->message;
    });
    ini_set('error_log', '/dev/null');
    Queue::connection('moved')->pop();
    matches('ignores \[connection\].*ignores \[retry_after\]', $warnings);
    $options = ['--queue' => 'x, typo', '--stop-when-empty' => true];
    matches('invalid queue name " typo"', raised(fn () => Artisan::call('queue:work', $options)));

    $cached = ['APP_CONFIG_CACHE' => getenv('TEST_LOG') . '.php'];
    matches('cached successfully', artisan('config:cache', $cached + ['QSERVER_QUEUE' => 'mail']));
    artisan('queue:work --once', $cached + ['QSERVER_URL' => getenv('TEST_LOG') . '.no-socket']);
    same('cached', notes());

    // With a cached configuration, Laravel does not load .env.
    $second = (require $cached['APP_CONFIG_CACHE'])['queue']['connections']['second'];
    same([getenv('QSERVER_URL'), getenv('QSERVER_ADMIN')], [$second['url'] ?? null, $second['admin'] ?? null]);
    same(false, isset($second['queue']));
    same(getenv('QSERVER_ADMIN'), config('queue.connections.custom.admin'));
    same(null, config('queue.connections.elsewhere.admin'));
};

$tests['groups'] = function (): void {
    createTables();
    Bus::batch([new App\GroupedScript(), new Script()])->dispatch();
    same([':', 'mail:2'], takeGroups());

    Bus::chain([new Script(), new App\GroupedScript()])->dispatch();
    Queue::push(new App\GroupedScript('$this->delete(); $this->release();'));
    artisan('queue:work --sleep=0 --max-jobs=2');
    same(['mail:2', 'mail:2'], takeGroups());

    Queue::push(new App\GroupedScript('throw new Exception("no paper");'));
    work();
    artisan('queue:retry all');
    same(['mail:2'], takeGroups());

    // An application can have members of this name for its own purposes.
    foreach ([['a', 'b'], new stdClass(), collect(['a']), str('text')] as $value) {
        Queue::push(new App\Announcement($value));
    }
    Queue::push(new App\Announcement(null));
    Queue::push(new App\Digest());
    same([':', ':', ':', ':', ':', 'text:none'], takeGroups());

    if (method_exists(Script::class, 'onGroup')) {
        dispatch(new Script())->onGroup(0);
        dispatch(new App\GroupedScript())->onGroup('tenant/7');
        same(['0:none', 'tenant/7:2'], takeGroups());
    }
};

$tests['group limits'] = function (): void {
    noteWarnings();
    Queue::bulk([new App\Discreet('a'), new App\Discreet(null), new App\Discreet(['a'])]);
    same([':', ':', 'a:ordered'], takeGroups());
    matches('^qserver: App.Discreet has a messageGroupLimit but no group(?!.*qserver)', notes());

    Event::listen('ordered', App\GroupedListener::class);
    event('ordered', ['order-7']);
    (new App\GroupedMail())->queue(app('queue'));
    Notification::route('mail', 'ann@example.com')->notify(new App\GroupedNotification());
    same(['mail:2', 'mail:2', 'order-7:ordered'], takeGroups());

    Notification::route('mail', 'ann@example.com')->notify(new App\ChannelNotification());
    same([':', 'letters:2'], takeGroups());
};

$tests['delete in a group'] = function (): void {
    api('queues/default/settings', 'PATCH', ['group_limit' => 'ordered']);
    $push = fn (string $code) => Queue::push(new App\TenantScript($code, tries: 3));
    $push('note("a" . $this->attempts()); $this->delete(); $this->attempts() > 1 or $this->release();');
    $push('note("b"); $this->delete(); $this->fail(); throw new Exception();');
    $push('note("c"); $this->delete(); exit;');
    work();
    $push('note("d"); $this->delete(); posix_kill(getmypid(), SIGALRM); sleep(100);');
    work();
    $push('note("e"); pcntl_signal(SIGTERM, SIG_DFL); Qserver\Signals::block(); posix_kill(getmypid(), SIGTERM);');
    same('killed', work('custom', ['DEFER_SIGNALS' => 'true']));
    same(['a1 a2 b c d e', 0, []], [notes(), Queue::size(), messages('dead')]);

    noteWarnings();
    $push('');
    $job = Queue::pop();
    $job->delete();
    $job->release();
    matches('loses its place', notes());
    same(['tenant:ordered'], takeGroups());
};

require __DIR__ . '/tools_test.php';
require __DIR__ . '/outage_test.php';
require __DIR__ . '/cancellation_test.php';
require __DIR__ . '/transaction_test.php';
require __DIR__ . '/lock_test.php';

$tests[$case]();
echo "passed\n";
