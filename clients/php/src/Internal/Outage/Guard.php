<?php

declare(strict_types=1);

namespace Qserver\Internal\Outage;

use Closure;
use Qserver\Consumer;
use Qserver\Internal\Clock;
use Qserver\Job;
use Throwable;

/**
 * Keeps the outage of a store from using up a backlog, by the rule in docs/store-outages.md. A framework calls excuse()
 * or noteSuccess() when a job ends, recover() between jobs, and passOver() before one. It takes none while isPaused().
 *
 * @internal
 */
final class Guard
{
    private const MINUTE = 60;
    /** A job that is passed over is ready again within this many seconds of the check that said "down". */
    private const READY_WITHIN = 29;

    /** The store that is down. It stays so after the pause, until a check passes. */
    public ?Store $down = null;
    /** @var list<string> the kinds of store whose connections recover() will drop */
    public array $broken = [];

    /** The job that found the store down needs it to accept writes. */
    private bool $needsWrites = false;
    private int $pauseSeconds = 1;
    private float $pausedUntil = 0;
    private float $nextCheck = 0;
    private float $nextReminder = 0;
    /** When a job last succeeded, in Unix seconds. */
    private int $succeededAt = 0;
    /** @var array<string, true> the kinds of store whose outage was seen to end after the latest job started */
    private array $recovered = [];
    /** @var array<int, Consumer> those that the server shows as waiting */
    private array $waiting = [];

    /**
     * @param array<Store> $stores
     * @param Closure(string): mixed $disconnect drops the application's connections to a kind of store
     */
    public function __construct(
        private readonly array $stores,
        private readonly Closure $disconnect,
        private readonly Closure $stopping,
        private readonly Closure $log,
    ) {
    }

    /**
     * Returns the give-back for a failed job, or null if the failure uses an attempt.
     *
     * @param int $inherited see GiveBack::next()
     */
    public function excuse(Job $job, ?Throwable $error, int $inherited = 0): ?GiveBack
    {
        $blame = Blame::of($error);
        if ($blame === null) {
            return null;
        }

        // An outage that has ended may still have hit the job, or have broken its connection. So may a failover.
        $isDemoted = static fn (Store $store): bool => $store->kind === $blame->store && $store->health === 'read-only';
        $isExcused = $this->findOutage($blame)
            || isset($this->recovered[$blame->store])
            || ($blame->breaksConnection()
                && (GiveBack::last($job)?->store === $blame->store || array_filter($this->stores, $isDemoted) !== []));
        return $isExcused ? GiveBack::next($job, $inherited, $blame->store, $blame->summary) : null;
    }

    /** Requeues a job that is still waiting for its store, and reports whether it did. Otherwise the job may start. */
    public function passOver(Consumer $consumer, Job $job): bool
    {
        $last = GiveBack::last($job);
        if ($last?->holdsBack($this->succeededAt)) {
            $consumer->cancelTimeout($job);
            $store = $this->findDown($last->store, preg_match(GiveBack::READ_ONLY, $last->error) === 1, false);
            if ($store !== null) {
                $secondsLeft = (int) ($store->checkedAt + self::READY_WITHIN - Clock::now());
                $consumer->requeue($job, min($last->delay, $secondsLeft));
                $this->remind($store, 'the jobs that need it wait');
                if ($this->succeededAt <= max($last->time, time() - self::MINUTE)) {
                    $this->hint($consumer, $last->store, [$job->queue]);
                }
                return true;
            }

            $this->dropBrokenConnections();
            if (($this->stopping)()) {
                $consumer->requeue($job);
                return true;
            }
        }

        $this->recovered = [];
        return false;
    }

    /** Reports whether the blamed store is down, and then pauses the worker. */
    public function findOutage(Blame $blame): bool
    {
        if ($blame->breaksConnection()) {
            $this->broken[] = $blame->store;
        }

        $isDown = $this->findDown($blame->store, $blame->reason === Blame::REFUSED_WRITE, true) !== null;
        if ($isDown) {
            $this->pause();
        }
        return $isDown;
    }

    public function noteSuccess(): void
    {
        $this->succeededAt = time();
        $this->pauseSeconds = 1;
        $this->withdrawHints();
    }

    public function isPaused(): bool
    {
        return $this->down !== null && Clock::now() < $this->pausedUntil;
    }

    /** Begins a pause, if a store is down and the last pause is over. */
    public function pause(): void
    {
        if ($this->down === null || $this->isPaused()) {
            return;
        }

        $this->nextCheck = Clock::now() + 1; // first, so that even the shortest pause includes a check
        $this->pausedUntil = Clock::now() + $this->pauseSeconds;
        $this->pauseSeconds = min(2 * $this->pauseSeconds, self::MINUTE);
        $this->remind($this->down, 'the worker pauses between jobs');
    }

    /** Tells the server of the pause. If it $maySleep, it returns when recover() is due, or a signal arrives. */
    public function wait(Consumer $consumer, array $queues, bool $maySleep = true): void
    {
        $this->hint($consumer, $this->down->kind, $queues);
        if ($maySleep) {
            $seconds = min($this->nextCheck, $this->pausedUntil) - Clock::now();
            usleep(max(0, (int) ceil($seconds * 1e6)));
        }
    }

    /** Checks the store that is down, once a second in a pause and otherwise once a minute. */
    public function recover(): void
    {
        if ($this->down !== null && Clock::now() >= $this->nextCheck) {
            $seconds = min(Store::CHECK_SECONDS, max(2, $this->pausedUntil - Clock::now()));
            $this->check($this->down, $seconds, $this->stopping);
        }
        $this->dropBrokenConnections();
    }

    /** Returns a store of this kind that is down. A recent result stands, unless a job's failure contradicts it. */
    private function findDown(string $kind, bool $needsWrites, bool $hasFailed): ?Store
    {
        foreach (array_filter($this->stores, static fn (Store $store): bool => $store->kind === $kind) as $store) {
            if (Clock::now() >= $store->standsUntil || ($hasFailed && !$store->isDown($needsWrites))) {
                $this->check($store, Store::CHECK_SECONDS, $hasFailed ? null : $this->stopping);
            }
            if ($store->isDown($needsWrites)) {
                $this->needsWrites = $needsWrites;
                return $this->down = $store;
            }
        }
        return null;
    }

    /** Checks a store, and ends its outage if it works again. */
    private function check(Store $store, float $seconds, ?Closure $cancelled): void
    {
        $store->check($seconds, $cancelled);
        if ($store === $this->down && !$store->isDown($this->needsWrites)) {
            ($this->log)("$store->name accepts writes again");
            $this->withdrawHints();
            $this->broken[] = $store->kind;
            $this->recovered[$store->kind] = true;
            $this->down = null;
            $this->pausedUntil = $this->nextReminder = 0;
        }
        $this->nextCheck = Clock::now() + ($this->isPaused() ? 1 : self::MINUTE);
    }

    private function dropBrokenConnections(): void
    {
        foreach (array_unique(array_splice($this->broken, 0)) as $kind) {
            ($this->disconnect)($kind);
        }
    }

    private function remind(Store $store, string $consequence): void
    {
        if (Clock::now() >= $this->nextReminder) {
            $this->nextReminder = Clock::now() + self::MINUTE;
            ($this->log)("$store->name does not accept writes ($store->health), so $consequence until it does");
        }
    }

    /** @param array<string> $queues */
    private function hint(Consumer $consumer, string $kind, array $queues): void
    {
        $this->waiting[spl_object_id($consumer)] = $consumer;
        $consumer->reportWaiting($kind, $queues);
    }

    private function withdrawHints(): void
    {
        foreach (array_splice($this->waiting, 0) as $consumer) {
            $consumer->reportWaiting(null);
        }
    }
}
