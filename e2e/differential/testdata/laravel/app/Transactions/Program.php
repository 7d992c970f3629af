<?php

namespace App\Transactions;

use App\Job;
use Closure;
use Illuminate\Bus\UniqueLock;
use Illuminate\Database\{Connection, DatabaseTransactionsManager, Events as DatabaseEvents};
use Illuminate\Queue\{DatabaseQueue, Events};
use Illuminate\Support\Facades\{Cache, DB, Queue};
use PDOException;
use Qserver\Client;
use Qserver\Exception\TooLargeException;
use Random\Randomizer;

/**
 * Runs random transactions. Every job also goes to the database driver, on the connection of the latest transaction.
 * Its row therefore exists if and only if that transaction commits.
 */
final class Program
{
    private const TOO_LARGE = 4096; // for the server of this test
    public const FATAL_EVENTS = [
        DatabaseEvents\TransactionCommitting::class,
        DatabaseEvents\TransactionCommitted::class,
        DatabaseEvents\TransactionRolledBack::class,
        Events\JobQueueing::class,
        Events\JobQueued::class,
    ];

    /** @var list<string> */
    public array $steps = [];
    /** @var array<string, Connection> */
    private array $databases = [];
    /** @var list<string> the connections of the open transactions */
    private array $open = [];
    /** @var array<string, Job> by name */
    private array $jobs = [];
    /** @var ?class-string the event whose listener throws next */
    private ?string $fatalEvent = null;
    private bool $rollbacksMayThrow = true;

    public function __construct(private readonly Randomizer $random)
    {
        app()->instance('db.transactions', new DatabaseTransactionsManager());
        foreach (['a', 'b'] as $name) {
            $this->databases[$name] = DB::connection($name);
            $this->databases[$name]->unprepared('
                pragma foreign_keys = on;
                create table jobs (id integer primary key, queue, payload, attempts, reserved_at, available_at, created_at);
                create table orders (id integer primary key, parent references orders deferrable initially deferred)');
        }
    }

    public function close(): void
    {
        $this->rollbacksMayThrow = false;
        array_map(DB::purge(...), array_keys($this->databases));
    }

    public function onEvent(object $event): void
    {
        // Whatever a push throws, Laravel's failover driver repeats it on the next connection.
        if ($event::class === $this->fatalEvent && ($event->job->code ?? null) !== 'failover') {
            $this->fatalEvent = null;
            $this->fail('a listener of ' . class_basename($event));
        }
    }

    /** Returns how qserver differs from the database driver, if it does. */
    public function run(): ?string
    {
        for ($i = 0; $i < 3; $i++) {
            $this->attempt($this->transaction(...));
        }

        $nameOf = fn (string $payload): string => unserialize(json_decode($payload)->data->command)->name;
        $client = new Client(getenv('TEST_URL'));
        for ($sent = []; $message = $client->reserve('default', lease: 0); $client->ack($message)) {
            $sent[] = $nameOf($message->body);
        }
        $stored = [];
        foreach ($this->databases as $database) {
            array_push($stored, ...$database->table('jobs')->pluck('payload')->map($nameOf));
        }

        // A job's name starts with its connection. Each connection's jobs keep the order of their dispatch.
        usort($sent, fn (string $a, string $b): int => $a[0] <=> $b[0]);
        if ($sent !== $stored) {
            return 'sent [' . implode(' ', $sent) . '], stored [' . implode(' ', $stored) . ']';
        }
        foreach (array_diff_key($this->jobs, array_flip($stored)) as $name => $job) {
            if ($job instanceof NamedJob && !(new UniqueLock(Cache::store()))->acquire($job)) {
                return "$name has kept its lock";
            }
        }
        return null;
    }

    private function transaction(): void
    {
        $name = $this->chance(4) ? 'b' : 'a';
        $database = $this->databases[$name];
        $level = $database->transactionLevel();
        $body = function () use ($name): void {
            $this->open[] = $name;
            $this->steps[] = $name . '{';
            $this->fatalEvent = null;
            try {
                for ($i = $this->random->getInt(1, 5); $i > 0; $i--) {
                    $this->step($name);
                }
            } finally {
                array_pop($this->open);
                $this->steps[] = '}';
            }
            $this->fatalEvent = $this->chance(5) ? $this->pick(self::FATAL_EVENTS) : null;
        };

        try {
            if ($this->chance(3)) {
                $this->steps[] = 'by hand';
                $database->beginTransaction();
                $body();
                $end = $this->steps[] = $this->chance(4) ? 'rollBack' : 'commit';
                $database->$end();
            } else {
                $database->transaction($body, attempts: 2);
            }
        } finally {
            $this->fatalEvent = null;
            try {
                $database->rollBack($level);
            } finally { // SQLite keeps a transaction open after a failed COMMIT, unlike other databases
                $level === 0 && $database->getPdo()->inTransaction() && $database->getPdo()->rollBack();
            }
        }
    }

    private function step(string $name): void
    {
        $database = $this->databases[$name];
        $kind = $this->pick([
            'push', 'push', 'push', 'unique', 'bulk', 'failover', 'refused', 'nested', 'nested', 'caught', 'caught',
            'caught', 'callback', 'fatal callback', 'fatal rollback callback', 'throw', 'deadlock', 'violation',
        ]);
        $this->steps[] = $kind;
        $this->rollbacksMayThrow = $this->rollbacksMayThrow && $kind !== 'deadlock'; // or its error would be hidden
        match ($kind) {
            'push' => Queue::push($this->job($name)),
            'unique' => dispatch($this->job($name, NamedJob::class)),
            'bulk' => Queue::bulk([$this->job($name), $this->job($name)]),
            'failover' => Queue::connection('failover')->push($this->job($name, code: 'failover')),
            'refused' => Queue::push(new Job('refused', str_repeat(' ', self::TOO_LARGE))),
            'nested' => count($this->open) < 4 && $this->transaction(),
            'caught' => count($this->open) < 4 && $this->attempt($this->transaction(...)),
            'callback' => $database->afterCommit(fn () => $this->steps[] = 'called'),
            'fatal callback' => $database->afterCommit(fn () => $this->fail('a callback')),
            'fatal rollback callback' => $database->afterRollBack($this->failOnce()),
            'throw' => $this->fail('the body'),
            'deadlock' => array_unique($this->open) === [$name] && throw new Injected('deadlock detected'),
            'violation' => $database->table('orders')->insert(['parent' => -1]),
        };
    }

    /** Returns a new job, which the database driver has stored. */
    private function job(string $connection, string $class = Job::class, string $code = ''): Job
    {
        $job = new $class($this->steps[] = $connection . count($this->jobs), $code);
        $oracle = (new DatabaseQueue($this->databases[$connection], 'jobs'))->setConnectionName('database');
        $oracle->setContainer(app());
        $oracle->push($job);
        return $this->jobs[$job->name] = $job;
    }

    /** A deadlock dooms the whole transaction, so only its outermost level may catch or retry it. */
    private function attempt(Closure $call): void
    {
        try {
            $call();
        } catch (Injected | PDOException | TooLargeException $error) {
            $this->steps[] = '(' . class_basename($error) . ')';
            $this->open === [] || !str_contains($error->getMessage(), 'deadlock') || throw $error;
        }
    }

    /** Laravel keeps a rollback callback that has thrown, and calls it again. */
    private function failOnce(): Closure
    {
        $isDue = true;
        return function () use (&$isDue): void {
            if ($isDue && $this->rollbacksMayThrow) {
                $isDue = false;
                $this->fail('a rollback callback');
            }
        };
    }

    private function fail(string $place): never
    {
        throw new Injected($this->steps[] = "$place throws");
    }

    private function chance(int $oneIn): bool
    {
        return $this->random->getInt(1, $oneIn) === 1;
    }

    private function pick(array $choices): mixed
    {
        return $choices[$this->random->getInt(0, count($choices) - 1)];
    }
}
