<?php

declare(strict_types=1);

namespace Qserver\Internal\Outage;

use Closure;
use Qserver\Consumer;
use Qserver\Internal\Clock;
use Qserver\Internal\Reason;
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

    /** A job needs the store that is down to accept writes. */
    private bool $needsWrites = false;
    /** The store for which jobs were last passed over, until it accepts writes. It excuses no failure. */
    private ?Store $awaited = null;
    private int $pauseSeconds = 1;
    private float $pausedUntil = 0;
    private float $nextCheck = 0;
    private float $nextReminder = 0;
    /** When a job last succeeded, in Unix seconds. */
    private int $succeededAt = 0;
    /** @var array<string, int> when an outage of each kind of store was last seen to end, in Unix seconds */
    private array $recoveredAt = [];
    /** The store that was down when the latest job started. */
    private ?Store $downAtStart = null;
    /** @var array<string, float> until when each kind of error is known to occur with healthy stores */
    private array $ordinary = [];
    /** @var array<int, Consumer> those that the server shows as waiting */
    private array $waiting = [];

    /**
     * @param Closure(?string=): array<Store> $stores returns the same object for a store each time. Given a kind, it
     *     includes those of that kind which the application has not used yet
     * @param Closure(string, bool): mixed $disconnect drops the connections to a kind of store. With true, a job may
     *     still be running
     */
    public function __construct(
        private readonly Closure $stores,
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
        // An outage that has just ended may still have hit the job, or have broken its connection.
        $recent = [$this->down?->kind, GiveBack::last($job)?->store];
        $lost = array_intersect(Store::kindsIn($error, Store::LOST_CONNECTION), $recent);
        $kind = $this->findOutage($error) ? $this->down->kind : $this->downAtStart?->kind ?? array_shift($lost);
        if ($kind === null) {
            return null;
        }

        // If two stores are down, the job must wait for the one on which it has failed.
        $stores = ($this->stores)();
        $blamed = Store::kindsIn($error);
        if ($this->down !== null && !in_array($kind, $blamed, true)) {
            foreach ($stores as $store) {
                $needsWrites = in_array($store->kind, Store::kindsIn($error, Store::REFUSED_WRITE), true);
                $isBlamed = $store->kind !== $kind && in_array($store->kind, $blamed, true);
                if ($isBlamed && $this->probe($store, Store::CHECK_SECONDS)->isDown($needsWrites)) {
                    $kind = $store->kind;
                }
            }
        }

        $wasWritable = static fn (Store $store): bool => $store->kind === $kind && $store->wasWritable;
        $expectsWrites = array_filter($stores, $wasWritable) !== []
            || ($this->down?->kind === $kind && $this->needsWrites)
            || in_array($kind, Store::kindsIn($error, Store::REFUSED_WRITE), true);
        $reason = Reason::of($error ?? 'the job has failed without an exception');
        return GiveBack::next($job, $inherited, $kind, $reason, $expectsWrites);
    }

    /** Requeues a job that is still waiting for its store, and reports whether it did. Otherwise the job may start. */
    public function passOver(Consumer $consumer, Job $job): bool
    {
        $last = GiveBack::last($job);
        if ($last?->holdsBack($this->succeededAt)) {
            $consumer->cancelTimeout($job);
            $store = $this->findOutageOf($last);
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

        $this->downAtStart = $this->down?->isFresh() ? $this->down : null;
        return false;
    }

    /** Reports whether a job has failed during an outage, and then pauses the worker. */
    public function findOutage(?Throwable $error): bool
    {
        $this->broken = array_unique([...$this->broken, ...Store::kindsIn($error, Store::LOST_CONNECTION)]);
        if ($this->down?->isFresh() === false) {
            $this->recheck(Store::CHECK_SECONDS);
        }

        $this->down ??= $this->check($error);
        $this->pause();
        return $this->down !== null;
    }

    public function noteSuccess(): void
    {
        $this->succeededAt = time();
        $this->pauseSeconds = 1;
        $this->withdrawHints();
        if ($this->down?->wasWritable === false) { // it may never work, and must not excuse unrelated failures
            $this->down = null;
        }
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
            $this->recheck(min(Store::CHECK_SECONDS, max(2, $this->pausedUntil - Clock::now())), $this->stopping);
        }
        $this->dropBrokenConnections();

        // One check of each new store tells whether it exists, and whether it is read-only by design.
        foreach (($this->stores)() as $store) {
            $isNew = $store->health === null && ($store->isOpen)() !== false;
            if ($isNew && !$store->check(Store::CHECK_SECONDS, $this->stopping)) {
                $store->standsUntil = 0; // only probe() can tell an outage from a connection limit
            }
        }
    }

    /** Returns a store that is down. A healthy result stands for a second, but only for familiar kinds of error. */
    private function check(?Throwable $error): ?Store
    {
        $root = $error;
        while ($root?->getPrevious() !== null) {
            $root = $root->getPrevious();
        }
        $errorKind = get_debug_type($root) . ' ' . $root?->getCode();
        if (Clock::now() < min($this->nextCheck, $this->ordinary[$errorKind] ?? 0)) {
            return null;
        }

        foreach (($this->stores)() as $store) {
            $isInUse = $store->isInUse() || in_array($store->kind, Store::kindsIn($error));
            $this->needsWrites = in_array($store->kind, Store::kindsIn($error, Store::REFUSED_WRITE));
            if ($isInUse && $this->probe($store, Store::CHECK_SECONDS)->isDown($this->needsWrites)) {
                $this->ordinary = [];
                return $store;
            }
        }

        $this->ordinary = array_filter($this->ordinary, static fn (float $until): bool => $until > Clock::now());
        $this->ordinary[$errorKind] = Clock::now() + self::MINUTE;
        $this->nextCheck = Clock::now() + 1;
        return null;
    }

    /** Returns the store that a job waits for, if it is down. Unlike findOutage(), it begins no pause. */
    private function findOutageOf(GiveBack $giveBack): ?Store
    {
        if ($this->down?->kind === $giveBack->store && Clock::now() >= $this->down->standsUntil) {
            $this->recheck(Store::CHECK_SECONDS, $this->stopping);
        }

        // Only a process that has seen this outage end can tell that a Redis is unused, or read-only by design.
        $hasSeenEnd = $giveBack->store === Store::REDIS && ($this->recoveredAt[Store::REDIS] ?? 0) >= $giveBack->time;
        foreach (($this->stores)($giveBack->store) as $store) {
            if ($store->kind !== $giveBack->store || ($hasSeenEnd && !$store->wasReachable)) {
                continue;
            }

            if (Clock::now() >= $store->standsUntil) {
                $this->probe($store, Store::CHECK_SECONDS, $this->stopping);
            }

            // Other jobs are affected only if their own check would say the same, whatever this note expects.
            if ($this->down === null && $store->isDown(needsWrites: false) && $store->isInUse()) {
                $this->down = $store;
                $this->needsWrites = false;
                $this->ordinary = [];
                $this->nextCheck = Clock::now() + self::MINUTE;
            }

            if ($store === $this->down || $store->isDown(needsWrites: !$giveBack->forReads && !$hasSeenEnd)) {
                return $this->awaited = $store;
            }
            if ($store === $this->awaited && !$store->isDown(needsWrites: true)) {
                $this->noteRecovery($store);
                return $this->findOutageOf($giveBack); // now as a process that has seen the end
            }
        }
        return null;
    }

    /** Checks the store that is down, and ends the outage if it works. */
    private function recheck(float $seconds, ?Closure $cancelled = null): void
    {
        if (!$this->probe($this->down, $seconds, $cancelled)->isDown($this->needsWrites)) {
            $this->noteRecovery($this->down);
            $this->down = null;
            $this->pausedUntil = 0;
        }
        $this->nextCheck = Clock::now() + ($this->isPaused() ? 1 : self::MINUTE);
    }

    private function noteRecovery(Store $store): void
    {
        ($this->log)("$store->name accepts writes again");
        $this->withdrawHints();
        $this->broken[] = $store->kind;
        $this->recoveredAt[$store->kind] = time();
        $this->nextReminder = 0;
        if ($store === $this->awaited) {
            $this->awaited = null;
        }
    }

    /** Updates the store's health, and returns the store. */
    private function probe(Store $store, float $seconds, ?Closure $cancelled = null): Store
    {
        $isReachable = $store->check($seconds, $cancelled);

        // The workers may hold all connections that are allowed. After a refused login, jobs still need theirs.
        $mayBeFull = $store->kind === Store::DATABASE
            ? !$isReachable && !preg_match(Store::REFUSED_LOGIN, $store->health)
            : str_contains($store->health, 'max number of clients');
        if ($mayBeFull && ($store->isOpen)()) {
            ($this->disconnect)($store->kind, true);
            usleep(100_000); // the store takes a moment to notice
            $store->check($seconds, $cancelled);
        }
        return $store;
    }

    private function dropBrokenConnections(): void
    {
        foreach (array_unique(array_splice($this->broken, 0)) as $kind) {
            ($this->disconnect)($kind, false);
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
