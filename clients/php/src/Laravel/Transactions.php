<?php

declare(strict_types=1);

namespace Qserver\Laravel;

use Illuminate\Bus\DatabaseBatchRepository;
use Illuminate\Contracts\Container\Container;
use Illuminate\Database\DatabaseTransactionRecord;

/**
 * Finds the transaction whose commit a job waits for.
 *
 * @internal
 */
final class Transactions
{
    /**
     * Returns the application's innermost transaction, if it has one.
     *
     * The one in which a batch counts and enqueues its members is not the application's. It must roll back if they are
     * refused, and on a connection of its own, it commits too early.
     */
    public static function current(Container $app): ?DatabaseTransactionRecord
    {
        $records = $app->bound('db.transactions')
            ? $app->make('db.transactions')->callbackApplicableTransactions()->all()
            : [];
        if ($records !== [] && self::isAddingToBatch()) {
            array_pop($records);
        }

        // Laravel keeps the record of a transaction whose connection was lost or replaced, and may never commit it.
        foreach (array_reverse($records) as $record) {
            foreach ($app->make('db')->getConnections() as $database) {
                if ($database->getName() === $record->connection && $database->transactionLevel() >= $record->level) {
                    return $record;
                }
            }
        }
        return null;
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
