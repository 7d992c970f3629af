<?php

declare(strict_types=1);

namespace Qserver\Laravel;

use Illuminate\Contracts\Container\Container;
use Illuminate\Database\DatabaseTransactionRecord;

/**
 * A transaction's callback that keeps jobs in the order of their dispatch.
 *
 * Laravel runs the callbacks of a nested transaction before those of the outer one. A nested callback therefore only
 * hands its action to an empty one, which has kept its place in the outermost transaction. Until then, nothing else
 * refers to the action, so a rollback frees the job's lock by dropping it.
 *
 * @internal
 */
final class AfterCommit
{
    private bool $hasRun = false;

    /** @param ?callable $action */
    private function __construct(private mixed $action, private readonly ?self $place = null)
    {
    }

    public static function add(Container $app, DatabaseTransactionRecord $transaction, callable $action): void
    {
        $place = null;
        $outermost = Transactions::outermost($app, $transaction);
        if ($outermost !== $transaction) {
            $outermost->addCallback($place = new self(null));
        }
        $transaction->addCallback(new self($action, $place));
    }

    /** Returns the action that was last added to the transaction, unless any callback has followed it. */
    public static function last(Container $app, DatabaseTransactionRecord $transaction): ?callable
    {
        $last = self::lastCallback($transaction);
        $lastOfAll = self::lastCallback(Transactions::outermost($app, $transaction));
        return $last instanceof self && ($last->place ?? $last) === $lastOfAll ? $last->action : null;
    }

    public function __invoke(): void
    {
        $this->hasRun = true;
        if ($this->place !== null && !$this->place->hasRun) {
            $this->place->action = $this->action;
        } elseif ($this->action !== null) {
            ($this->action)();
        }
    }

    private static function lastCallback(DatabaseTransactionRecord $transaction): mixed
    {
        return $transaction->getCallbacks()[array_key_last($transaction->getCallbacks()) ?? 0] ?? null;
    }
}
