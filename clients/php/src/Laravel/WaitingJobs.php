<?php

declare(strict_types=1);

namespace Qserver\Laravel;

use Illuminate\Database\DatabaseTransactionRecord;

/**
 * A transaction's callback that enqueues consecutive dispatches together. Any other callback ends the series, so that
 * no job overtakes what the application does after the commit.
 *
 * @internal
 */
final class WaitingJobs
{
    /** @var list<Dispatch> */
    private array $dispatches = [];

    private function __construct(private readonly QserverQueue $connection)
    {
    }

    public static function add(DatabaseTransactionRecord $transaction, QserverQueue $connection, Dispatch $job): void
    {
        $last = AfterCommit::last($connection->getContainer(), $transaction);
        if (!$last instanceof self || $last->connection !== $connection) {
            AfterCommit::add($connection->getContainer(), $transaction, $last = new self($connection));
        }
        $last->dispatches[] = $job;
    }

    public function __invoke(): void
    {
        $this->connection->enqueueCommitted($this->dispatches);
    }
}
