<?php

declare(strict_types=1);

namespace Qserver\Laravel;

use Closure;
use Illuminate\Bus\DebounceLock;
use Illuminate\Database\Connection;
use Illuminate\Database\DatabaseTransactionRecord;
use PDOException;
use Throwable;

/**
 * The jobs of one outermost transaction. They are sent in the order of their dispatch, if and only if it commits.
 *
 * Laravel's callbacks cannot guarantee that. One that throws ends the others, and before 13.39 those of a failed COMMIT
 * run at the next one. So this object stands between the connection and its transaction manager until the end.
 *
 * @internal
 */
final class WaitingJobs
{
    private const ABORTED = '25P02';

    /** @var array<int, self> by the object ID of their connection */
    private static array $open = [];

    /** @var list<array{array{int, object, ?Closure}, Dispatch}> each with its series: place, queue connection, sender */
    private array $jobs = [];
    /** @var array<int, int> how many jobs preceded each savepoint, by level */
    private array $savepoints = [];
    /** @var list<array{array{int, object, ?Closure}, Dispatch}> the unsent jobs after the commit, in reverse order */
    private array $committed = [];
    /** The position of this object's latest callback among those of the transaction. */
    private int $place = -1;
    /** @var list<object> the queue connections whose timeout has been waited for once */
    private array $unreachable = [];
    private ?Throwable $firstError = null;

    private function __construct(
        private readonly Connection $database,
        private readonly object $manager,
        private readonly DatabaseTransactionRecord $transaction,
    ) {
        $database->setTransactionManager($this);
    }

    public static function of(Connection $database, object $manager, DatabaseTransactionRecord $outermost): self
    {
        return self::$open[spl_object_id($database)] ??= new self($database, $manager, $outermost);
    }

    /** Frees the locks of transactions that have ended without notice, as after a failed COMMIT. */
    public static function dropAbandoned(): void
    {
        foreach (self::$open as $waiting) {
            if ($waiting->database->transactionLevel() < $waiting->transaction->level) {
                $waiting->dropAbove(0);
            }
        }
    }

    /**
     * An error that the application has caught may have cost the transaction, and PDO would report a commit anyway.
     * PostgreSQL then refuses any query. After a deadlock in MySQL, a query updates PDO's state, so commit() throws.
     */
    public static function dropIfAborted(Connection $database): void
    {
        $waiting = self::$open[spl_object_id($database)] ?? null;
        if ($waiting?->jobs && in_array($driver = $database->getDriverName(), ['pgsql', 'mysql', 'mariadb'], true)) {
            try { // query() takes PostgreSQL more round trips, and exec() would leave MySQL's result unread
                $driver === 'pgsql' ? $database->getPdo()->exec('select 1') : $database->getPdo()->query('select 1');
            } catch (PDOException $error) {
                $error->getCode() === self::ABORTED ? $waiting->dropAbove(0) : throw $error;
            }
        }
    }

    /**
     * Consecutive jobs are sent together, but none overtakes an after-commit callback of the application.
     *
     * @param object $connection the queue connection
     * @param ?Closure(list<Dispatch>, self): mixed $send the default is the connection's enqueueCommitted()
     */
    public function add(object $connection, Dispatch $dispatch, ?Closure $send = null): void
    {
        if ($this->place !== array_key_last($this->transaction->getCallbacks())) {
            $place = $this->place = count($this->transaction->getCallbacks());
            $this->transaction->addCallback(fn () => $this->sendUpTo($place));
        }
        $this->jobs[] = [[$this->place, $connection, $send], $dispatch];
    }

    public function begin(?string $connection, int $level): void
    {
        $this->savepoints[$level] = count($this->jobs);
        $this->dropAbove($level - 1); // all jobs, if the last COMMIT has failed
        $this->manager->begin($connection, $level);
    }

    public function rollback(?string $connection, int $newLevel): void
    {
        $this->dropAbove($newLevel);
        $this->manager->rollback($connection, $newLevel);
    }

    public function commit(?string $connection, int $level, int $newLevel): void
    {
        if ($level !== $this->transaction->level) {
            $this->manager->commit($connection, $level, $newLevel);
            return;
        }

        [$this->committed, $this->jobs] = [array_reverse($this->jobs), []];
        $this->dropAbove(0);
        $this->attempt(fn (): mixed => $this->manager->commit($connection, $level, $newLevel));
        $this->sendUpTo(PHP_INT_MAX);
        if ($this->firstError !== null) {
            throw $this->firstError;
        }
    }

    /** Runs a step of the commit, and returns what it throws. The commit throws the first error at its end. */
    public function attempt(Closure $step): ?Throwable
    {
        try {
            $step();
            return null;
        } catch (Throwable $error) {
            if (($this->firstError ??= $error) !== $error) {
                rescue(static fn () => report($error), report: false);
            }
            return $error;
        }
    }

    /** @param array<mixed> $arguments */
    public function __call(string $method, array $arguments): mixed
    {
        return $this->manager->$method(...$arguments);
    }

    /** A dropped job's JobLock releases itself. Its debounce lock would make the worker skip an earlier job. */
    private function dropAbove(int $level): void
    {
        $hasEnded = $level < $this->transaction->level;
        if ($hasEnded) {
            unset(self::$open[spl_object_id($this->database)]);
            $this->database->setTransactionManager($this->manager);
        }

        for ($kept = $hasEnded ? 0 : $this->savepoints[$level + 1] ?? 0; count($this->jobs) > $kept;) {
            $job = array_pop($this->jobs)[1]->job;
            if (!empty($job->debounceOwner)) {
                LockNote::attempt(static fn () => app(DebounceLock::class)->release($job, $job->debounceOwner));
            }
        }
    }

    private function sendUpTo(int $lastPlace): void
    {
        while ($this->committed !== [] && ($series = end($this->committed)[0])[0] <= $lastPlace) {
            for ($dispatches = []; $this->committed !== [] && end($this->committed)[0] === $series;) {
                $dispatches[] = array_pop($this->committed)[1];
            }

            [, $connection, $send] = $series;
            $send ??= $connection->enqueueCommitted(...);
            $isWorthTrying = !in_array($connection, $this->unreachable, true);
            if ($isWorthTrying && QserverQueue::isOutage($this->attempt(fn (): mixed => $send($dispatches, $this)))) {
                $this->unreachable[] = $connection;
            }
        }
    }
}
