<?php

// More tests for driver_test.php, in which jobs are dispatched inside a transaction.

use App\{DebouncedScript, GroupedListener, GroupedMail, GroupedNotification, Script, UniqueScript};
use Illuminate\Bus\DebounceLock;
use Illuminate\Foundation\Testing\DatabaseTransactionsManager;
use Illuminate\Queue\Events\JobQueueing;
use Illuminate\Support\Facades\{Bus, Cache, DB, Event, Notification, Queue};
use Qserver\Exception\NotStoredException;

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

    // A later job's failure costs no earlier one.
    api('queues/other/settings', 'PATCH', ['max_items' => 1]);
    try {
        DB::transaction(fn () => [$push(), $push('other'), $push('other')]);
        throw new Exception('the refusal was not raised');
    } catch (NotStoredException) {
        same([1, 1], [Queue::clear('default'), Queue::clear('other')]);
    }
    Event::listen(fn (JobQueueing $event) => $event->job === 'vetoed' ? throw new Exception('no') : null);
    same('no', raised(fn () => DB::transaction(fn () => [$push(), Queue::push('vetoed')])));
    same(1, Queue::clear('default'));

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
