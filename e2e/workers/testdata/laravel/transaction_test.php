<?php

// More tests for driver_test.php, in which jobs are dispatched inside a transaction.

use App\{DebouncedScript, GroupedListener, GroupedMail, GroupedNotification, Script, UniqueScript};
use Illuminate\Bus\DebounceLock;
use Illuminate\Database\MySqlConnection;
use Illuminate\Foundation\Testing\DatabaseTransactionsManager;
use Illuminate\Queue\Events\{JobQueued, JobQueueing};
use Illuminate\Support\Facades\{Artisan, Bus, Cache, DB, Event, Notification, Queue};
use Qserver\Exception\{BulkException, NotSentException, NotStoredException};

/** Dispatches in a transaction that rolls back, and in one that commits. Returns the jobs before and after each end. */
function sizesAround(Closure $dispatch): array
{
    foreach (['rollBack', 'commit'] as $end) {
        DB::beginTransaction();
        $dispatch();
        $sizes[] = Queue::size();
        DB::$end();
        $sizes[] = Queue::clear('default');
    }
    return $sizes;
}

function checkSharedPipeline(): void
{
    $push = fn (string $queue = 'default') => Queue::push(new Script(), queue: $queue);
    $sizes = [];
    $noteSize = function () use (&$sizes): void {
        $sizes[] = Queue::size() + Queue::size('other');
    };

    // Consecutive jobs are stored together, but none overtakes one of the application's callbacks.
    $GLOBALS['onQueued'] = $noteSize;
    DB::transaction(fn () => [$push(), $push('other'), $push(), DB::afterCommit($noteSize), $push(), $push()]);
    unset($GLOBALS['onQueued']);
    same([[3, 3, 3, 3, 5, 5], 4, 1], [$sizes, Queue::clear('default'), Queue::clear('other')]);

    // An invalid job fails while the transaction can still roll back.
    DB::beginTransaction();
    $push();
    matches('invalid queue name', raised(fn () => $push('a b')));
    DB::commit();
    same(1, Queue::clear('default'));
}

/** Laravel runs a nested transaction's callbacks first, so an older version of a keyed job would replace a newer one. */
function checkNestedOrder(): void
{
    app(Illuminate\Bus\UniqueLock::class)->release(new UniqueScript()); // of a job that was cleared
    $push = fn (string $name) => Queue::push(new Script("step-$name"));
    DB::transaction(fn () => [
        $push('a'),
        DB::transaction(fn () => [$push('b'), DB::transaction(fn () => $push('c')), $push('d'), $push('e')]),
        raised(fn () => DB::transaction(fn () => [DB::transaction(fn () => $push('x')), throw new Exception()])),
        raised(fn () => DB::transaction(function (): void {
            dispatch(new UniqueScript('step-y'));
            throw new Exception();
        })),
        $push('f'),
        DB::transaction(fn () => Queue::bulk([new Script('step-g')])),
        DB::transaction(function () use ($push): void {
            dispatch(new UniqueScript('step-h'));
            $push('i');
        }),
    ]);
    $body = fn (int $id): string => api("queues/default/messages/$id")['body'];
    preg_match_all('/step-(.)/', implode(array_map($body, messages('ready', 'id'))), $steps);
    same(['abcdefghi', 9], [implode($steps[1]), Queue::clear('default')]);
}

$tests['after commit'] = function (): void {
    createTables();
    Event::listen('ordered', GroupedListener::class);
    $waiting = [
        'job' => fn () => dispatch(new Script()),
        'unique job' => fn () => dispatch(new UniqueScript()),
        'later' => fn () => Queue::later(60, new Script()),
        'bulk' => fn () => Queue::bulk([new Script()]),
        'batch' => fn () => Bus::batch([new Script()])->dispatch(),
        'chain' => fn () => Bus::chain([new Script(), new Script()])->dispatch(),
        'listener' => fn () => event('ordered', ['order-7']),
        'mail' => fn () => (new GroupedMail())->queue(app('queue')),
        'notification' => fn () => Notification::route('mail', 'ann@example.com')->notify(new GroupedNotification()),
        'savepoints' => function (): void {
            DB::transaction(fn () => Queue::push(new Script()));
            raised(fn () => DB::transaction(fn () => [Queue::push(new Script()), throw new Exception()]));
        },
    ];
    if (class_exists(Illuminate\Queue\FailoverQueue::class)) {
        config(['queue.connections.both' => ['driver' => 'failover', 'connections' => ['elsewhere', 'qserver']]]);
        $waiting['failover'] = fn () => Queue::connection('both')->push(new Script());
    }
    foreach ($waiting as $name => $dispatch) {
        same([$name, 0, 0, 0, 1], [$name, ...sizesAround($dispatch)]);
    }

    checkSharedPipeline();
    checkNestedOrder();

    // If a job that was rolled back kept its debounce lock, the worker would drop an earlier one as superseded.
    if (class_exists(DebounceLock::class)) {
        $key = DebounceLock::getKey(new DebouncedScript());
        DB::beginTransaction();
        dispatch(new DebouncedScript());
        $wasLocked = Cache::has($key);
        DB::rollBack();
        same([true, false], [$wasLocked, Cache::has($key)]);
    }

    config(['queue.connections.custom.after_commit' => false]);
    same([1, 1, 1, 1], sizesAround(fn () => Queue::connection('custom')->push(new Script())));
    same([1, 1, 1, 1], sizesAround(fn () => dispatch(new Script())->beforeCommit()));

    // A batch does not count the members that were refused.
    $batch = Bus::batch([new Script()])->dispatch();
    api('queues/default/settings', 'PATCH', ['max_items' => 1]);
    matches('full or paused', raised(fn () => $batch->add([new Script()])));
    same([1, 1], [$batch->fresh()->totalJobs, Queue::clear('default')]);

    // The batches have a connection of their own.
    config(['database.connections.orders' => ['driver' => 'sqlite', 'database' => ':memory:']]);
    DB::setDefaultConnection('orders');
    same([0, 0, 0, 1], sizesAround($waiting['batch']));

    // A transaction that has ended with its connection holds nothing back.
    DB::beginTransaction();
    DB::purge();
    same([(string) Queue::push(new Script())], array_map(strval(...), messages('ready', 'id')));
    Queue::clear('default');

    // Nor does the one in which RefreshDatabase wraps a test.
    app()->instance('db.transactions', $manager = new DatabaseTransactionsManager(['orders']));
    DB::connection()->setTransactionManager($manager);
    DB::beginTransaction();
    $waiting['job']();
    same(1, Queue::clear('default'));
    same([0, 0, 0, 1], sizesAround($waiting['job']));
};

$tests['errors around a commit'] = function (): void {
    noteWarnings();
    $errorOf = fn (Closure $body): mixed => rescue(fn () => DB::transaction($body), fn (Throwable $error) => $error, false);
    $push = fn (string $queue = 'default') => Queue::push(new Script(), queue: $queue);
    $fail = fn () => DB::afterCommit(fn () => throw new LogicException('the callback broke'));
    api('queues/full/pause', 'POST', ['what' => 'enqueue']);

    // A refusal costs neither the application's callbacks nor other jobs, even beyond the client's first 256.
    $error = $errorOf(fn () => [$push('full'), array_map($push, array_fill(0, 300, 'default')), $fail(), $push()]);
    same([NotStoredException::class, 301, 'the callback broke'], [$error::class, Queue::clear('default'), notes()]);
    $error = $errorOf(fn () => [$fail(), $push('full'), $push()]);
    same([LogicException::class, 1], [$error::class, Queue::clear('default')]);
    $error = $errorOf(fn () => [Queue::bulk([new Script()], queue: 'full'), $push()]);
    same([BulkException::class, 1], [$error::class, Queue::clear('default')]);

    // The commit waits for an unreachable server only once.
    config(['queue.connections.elsewhere.url' => 'qserver://' . getenv('CLOSED_ADDRESS') . '?retry=0']);
    Event::listen(JobQueueing::class, function (JobQueueing $event) use (&$tried): void {
        $tried[] = $event->connectionName;
    });
    $pushBoth = fn () => [Queue::connection('elsewhere')->push(new Script()), $push()];
    same(NotSentException::class, $errorOf(fn () => [$pushBoth(), $pushBoth()])::class);
    same([['elsewhere', 'qserver', 'qserver'], 2], [$tried, Queue::clear('default')]);

    // After a failed COMMIT, a job's locks are free without a further transaction.
    DB::unprepared('pragma foreign_keys = on;
        create table orders (id integer primary key, parent references orders deferrable initially deferred)');
    $failCommit = 'app("db")->transaction(function () {
        dispatch(new App\UniqueScript());
        dispatch(new App\DebouncedScript());
        app("db")->table("orders")->insert(["parent" => -1]);
    });';
    matches('FOREIGN KEY', raised(fn () => eval($failCommit)));
    DB::getPdo()->rollBack(); // SQLite keeps the transaction open
    dispatch(new UniqueScript());
    same([false, 1], [class_exists(DebounceLock::class) && Cache::has(DebounceLock::getKey(new DebouncedScript())), Queue::clear('default')]);

    dispatch(new Script("raised(function () { $failCommit });"));
    Artisan::call('queue:work --once');
    same([[], 0], [Cache::getStore()->locks, Queue::size()]);

    // MySQL rolls back at a deadlock. PDO learns that only from the next successful query, and would report a commit.
    $pdo = new class ('sqlite::memory:') extends PDO {
        public bool $hasDeadlocked = false;

        public function query(mixed ...$arguments): PDOStatement|false
        {
            $this->hasDeadlocked && $this->rollBack();
            return parent::query(...$arguments);
        }
    };
    config(['database.connections.shop' => ['driver' => 'mysql']]);
    DB::extend('shop', fn (array $config) => new MySqlConnection($pdo, config: $config + ['name' => 'shop']));
    DB::connection('shop')->transaction(fn () => $push());
    $pdo->hasDeadlocked = true;
    matches('no active transaction', raised(fn () => DB::connection('shop')->transaction(fn () => $push())));
    same(1, Queue::size());
};

$tests['large transaction'] = function (): void {
    Event::forget(JobQueued::class);
    (new Qserver\Laravel\QserverServiceProvider(app()))->register(); // only its own listener remains
    DB::transaction(fn () => Queue::push(new Script())); // loads the classes
    [$count, $size, $before] = [300, 30_000, memory_get_usage()];
    DB::transaction(function () use ($count, $size, $before): void {
        for ($i = 0; $i < $count; $i++) {
            dispatch(new Script(str_repeat(' ', $size)));
        }
        same(1.0, round((memory_get_usage() - $before) / ($count * $size)));
    });
    same($count + 1, Queue::size());
};

// The worker would stay in that transaction, and hold back whatever any later job dispatches.
$tests['transaction left open'] = function () use ($runWorker): void {
    ini_set('error_log', '/dev/null');
    createTables();
    $leak = 'app("db")->beginTransaction(); dispatch(new App\Script("note(\"uncommitted\");"));';
    dispatch(new Script("$leak throw new Exception();", tries: 1));
    dispatch((new Script($leak))->chain([new Script('note("next");')]));
    dispatch(new Script('dispatch(new App\Script("note(\"child\");"));'));
    $runWorker('--stop-when-empty');
    same(['next child', 0, 1], [notes(), DB::transactionLevel(), DB::table('failed_jobs')->count()]);

    // A transaction around the whole job is not the job's to end.
    Queue::before(fn () => DB::beginTransaction());
    Queue::after(fn () => DB::commit());
    dispatch(new Script('dispatch(new App\Script());'));
    $runWorker('--once');
    same(1, Queue::size());
};
