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
    private const DELAYS = [1 => 4, 20, 100, 500, 2500];
    private const MAX_JOBS = 10_000;
    private const MINUTE = 60;

    /** The store that is down. It stays so after the pause, until a check passes. */
    public ?Store $down = null;
    /** @var list<string> the kinds of store whose connections recover() will drop */
    public array $broken = [];

    /** The store that is being checked has refused a job's write. */
    private bool $needsWrites = false;
    private int $pauseSeconds = 1;
    private float $pausedUntil = 0;
    private float $nextCheck = 0;
    private float $nextReminder = 0;
    /** @var array<string, int> each job's counted give-backs, oldest first */
    private array $counts = [];
    /** @var array<string, float> the jobs that have failed since a success, and $pausedUntil when passed over */
    private array $failed = [];
    /** The latest delivery that had no give-back left. A framework may ask about it again. */
    private ?Job $refused = null;
    /** @var array<string, float> until when each kind of error is known to occur with healthy stores */
    private array $ordinary = [];
    /** @var array<int, Consumer> those that the server shows as waiting */
    private array $waiting = [];

    /**
     * @param Closure(): array<Store> $stores returns the same object for a store each time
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
     * Returns the delay with which to give a failed job back, or null if the failure uses an attempt.
     *
     * @param int|string|null $firstId the ID of the job's first message, if a retry is a new one
     */
    public function excuse(Job $job, ?Throwable $error, int|string|null $firstId = null): ?int
    {
        if (!$this->findOutage($error) || $job === $this->refused) {
            return null;
        }

        $key = "$job->queue/" . ($firstId ?? $job->id);
        $isCounted = !isset($this->counts[$key], $this->failed[$key]);
        $count = $this->counts[$key] = ($this->counts[$key] ?? 0) + (int) $isCounted;
        $this->counts = array_slice($this->counts, -self::MAX_JOBS);
        $this->failed[$key] = $this->failed["$job->queue/$job->id"] = 0;

        $this->refused = $isCounted && $count > count(self::DELAYS) ? $job : null;
        return $this->refused === null ? self::DELAYS[min($count, count(self::DELAYS))] : null;
    }

    /** Requeues a job that was given back, once after each pause, so that the jobs that it outranks are tried too. */
    public function passOver(Consumer $consumer, Job $job): bool
    {
        if ($this->down === null || ($this->failed["$job->queue/$job->id"] ?? INF) >= $this->pausedUntil) {
            return false;
        }

        $this->failed["$job->queue/$job->id"] = $this->pausedUntil;
        $consumer->requeue($job, self::DELAYS[1]);
        return true;
    }

    /** Reports whether a job has failed during an outage, and then pauses the worker. */
    public function findOutage(?Throwable $error): bool
    {
        $this->broken = array_unique([...$this->broken, ...Store::kindsIn($error, Store::LOST_CONNECTION)]);
        $this->down ??= $this->check($error);
        $this->pause();
        return $this->down !== null;
    }

    public function noteSuccess(): void
    {
        $this->failed = [];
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
        if (Clock::now() >= $this->nextReminder) {
            $this->nextReminder = Clock::now() + self::MINUTE;
            ($this->log)("{$this->down->name} does not accept writes ({$this->down->health}), "
                . 'so the worker pauses between jobs until it does');
        }
    }

    /** Tells the server of the pause. If it $maySleep, it returns when recover() is due, or a signal arrives. */
    public function wait(Consumer $consumer, array $queues, bool $maySleep = true): void
    {
        $this->waiting[spl_object_id($consumer)] = $consumer;
        $consumer->reportWaiting($this->down->kind, $queues);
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
            if (!$this->isDown($this->down, $seconds, $this->stopping)) {
                ($this->log)("{$this->down->name} accepts writes again");
                $this->withdrawHints();
                $this->broken[] = $this->down->kind;
                $this->down = null;
                $this->pausedUntil = $this->nextReminder = 0;
            }
            $this->nextCheck = Clock::now() + ($this->isPaused() ? 1 : self::MINUTE);
        }

        foreach (array_unique(array_splice($this->broken, 0)) as $kind) {
            ($this->disconnect)($kind, false);
        }

        // One check of each new store tells whether it exists, and whether it is read-only by design.
        foreach (($this->stores)() as $store) {
            if ($store->health === null && ($store->isOpen)() !== false) {
                $store->check(Store::CHECK_SECONDS, $this->stopping);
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
            $isInUse = $store->wasReachable || ($store->isOpen)() || in_array($store->kind, Store::kindsIn($error));
            $this->needsWrites = in_array($store->kind, Store::kindsIn($error, Store::REFUSED_WRITE));
            if ($isInUse && $this->isDown($store, Store::CHECK_SECONDS)) {
                $this->ordinary = [];
                return $store;
            }
        }

        $this->ordinary = array_filter($this->ordinary, static fn (float $until): bool => $until > Clock::now());
        $this->ordinary[$errorKind] = Clock::now() + self::MINUTE;
        $this->nextCheck = Clock::now() + 1;
        return null;
    }

    /** A store may be read-only by design, unless it has accepted writes or a job needs them. */
    private function isDown(Store $store, float $seconds, ?Closure $cancelled = null): bool
    {
        $isReachable = $store->check($seconds, $cancelled);

        // The workers may hold all connections that are allowed. After a refused login, jobs still need theirs.
        $mayBeFull = !$isReachable && !preg_match(Store::REFUSED_LOGIN, $store->health);
        if ($mayBeFull && $store->kind === Store::DATABASE && ($store->isOpen)()) {
            ($this->disconnect)(Store::DATABASE, true);
            usleep(100_000); // the database takes a moment to notice
            $isReachable = $store->check($seconds, $cancelled);
        }
        return $store->health === 'read-only' ? $this->needsWrites || $store->wasWritable : !$isReachable;
    }

    private function withdrawHints(): void
    {
        foreach (array_splice($this->waiting, 0) as $consumer) {
            $consumer->reportWaiting(null);
        }
    }
}
