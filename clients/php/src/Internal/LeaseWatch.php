<?php

declare(strict_types=1);

namespace Qserver\Internal;

use Closure;
use Qserver\Exception\QserverException;
use Qserver\Job;
use WeakMap;

/**
 * Answers Job::isLost(), and remembers a cancellation, which the server may forget. It is kept apart from the job, so
 * that jobs can be serialized.
 *
 * It asks the server itself, because the helper process may be missing, stopped or dead.
 *
 * @internal
 */
final class LeaseWatch
{
    /** @var ?WeakMap<Job, self> */
    private static ?WeakMap $watches = null;

    private bool $lost = false;
    private bool $canceled = false;
    private bool $interrupted = false;
    private float $nextCheck;
    private float $failingSince = INF;
    private readonly int $pid;

    /** @param ?Closure(Job): bool $extend null once the worker has settled the job, which is no loss */
    private function __construct(
        private ?Closure $extend,
        private readonly int $lease,
        private readonly ?Deadline $deadline,
    ) {
        $this->nextCheck = Clock::now() + $lease / 3;
        $this->pid = Host::pid();
    }

    /** @param Closure(Job): bool $extend */
    public static function start(Job $job, Closure $extend, int $lease, ?Deadline $deadline = null): void
    {
        self::$watches ??= new WeakMap();
        self::$watches[$job] = new self($extend, $lease, $deadline);
    }

    public static function stop(Job $job): void
    {
        if (isset(self::$watches[$job])) {
            self::$watches[$job]->extend = null;
        }
    }

    /** Reports a loss that is already known. */
    public static function foundLost(Job $job): bool
    {
        return self::$watches[$job]->lost ?? false;
    }

    /** Reports whether isLost() has told the handler to stop for a shutdown. */
    public static function foundInterrupted(Job $job): bool
    {
        return self::$watches[$job]->interrupted ?? false;
    }

    public static function noteCanceled(Job $job): void
    {
        if (isset(self::$watches[$job])) {
            self::$watches[$job]->canceled = true;
        }
    }

    public static function foundCanceled(Job $job): bool
    {
        return self::$watches[$job]->canceled ?? false;
    }

    public static function isLost(Job $job): bool
    {
        $watch = self::$watches[$job] ?? null;
        if ($watch?->canceled) {
            $watch->lost = true;
        } elseif ($watch?->extend !== null && $watch->pid === Host::pid() && $watch->deadline?->hasPassed()) {
            return $watch->interrupted = true; // not in a forked child, for the reason in check()
        } elseif ($watch?->extend !== null && Clock::now() >= $watch->nextCheck) {
            $watch->check($job);
        }
        return $watch->lost ?? false;
    }

    private function check(Job $job): void
    {
        $start = Clock::now();
        try {
            $lost = !($this->extend)($job);
            $this->failingSince = INF;
        } catch (QserverException) {
            $this->failingSince = min($this->failingSince, $start);
            // A forked child must not presume a loss: its parent would not know, and would ack the unfinished job.
            $lost = Clock::now() - $this->failingSince >= $this->lease && $this->pid === Host::pid();
        }

        $this->nextCheck = Clock::now() + $this->lease / 3;
        if ($lost && $this->extend !== null) { // a signal handler may have settled the job meanwhile
            $this->lost = true;
            $this->extend = null;
        }
    }
}
