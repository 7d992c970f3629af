<?php

declare(strict_types=1);

namespace Qserver\Laravel;

use Illuminate\Bus\DatabaseBatchRepository;
use Illuminate\Contracts\Container\Container;
use Throwable;

/**
 * Finds the transaction whose commit a job waits for, and ends those that no commit will.
 *
 * @internal
 */
final class Transactions
{
    /**
     * Returns the waiting jobs of the application's latest transaction, if it has one.
     *
     * The one in which a batch counts and enqueues its members is not the application's. It must roll back if they are
     * refused, and on a connection of its own, it commits too early.
     */
    public static function current(Container $app): ?WaitingJobs
    {
        $manager = $app->bound('db.transactions') ? $app->make('db.transactions') : null;
        $records = $manager?->callbackApplicableTransactions()->all() ?? [];
        if ($records !== [] && self::isAddingToBatch()) {
            array_pop($records);
        }

        // Laravel keeps the record of a transaction whose connection was lost or replaced, and may never commit it.
        while ($record = array_pop($records)) {
            foreach ($app->make('db')->getConnections() as $database) {
                if ($database->getName() === $record->connection && $database->transactionLevel() >= $record->level) {
                    while ($outer = array_pop($records)) {
                        $isParent = $outer->connection === $record->connection && $outer->level === $record->level - 1;
                        $record = $isParent ? $outer : $record;
                    }
                    return WaitingJobs::of($database, $manager, $record);
                }
            }
        }
        return null;
    }

    /** @return array<string, int> how many transactions are open, by connection */
    public static function levels(Container $app): array
    {
        $databases = $app->resolved('db') ? $app->make('db')->getConnections() : [];
        return array_map(static fn (object $database): int => $database->transactionLevel(), $databases);
    }

    /**
     * Rolls back the transactions above the given levels, and reports whether there were any.
     *
     * @param array<string, int> $kept a result of levels()
     */
    public static function rollBack(Container $app, array $kept = []): bool
    {
        $found = false;
        foreach (self::levels($app) as $name => $level) {
            if ($level > ($kept[$name] ?? 0)) {
                $found = true;
                try {
                    $app->make('db')->getConnections()[$name]->rollBack($kept[$name] ?? 0);
                } catch (Throwable) {
                    // A lost connection has no transaction left, and must not change the job's outcome.
                }
            }
        }
        WaitingJobs::dropAbandoned();
        return $found;
    }

    /** Reports whether the nearest call of transaction() on the stack is that of the batch repository. */
    private static function isAddingToBatch(): bool
    {
        $callers = debug_backtrace(DEBUG_BACKTRACE_IGNORE_ARGS, 16);
        foreach ($callers as $depth => $caller) {
            if ($caller['function'] === 'transaction') {
                return ($callers[$depth + 1]['class'] ?? null) === DatabaseBatchRepository::class;
            }
        }
        return false;
    }
}
