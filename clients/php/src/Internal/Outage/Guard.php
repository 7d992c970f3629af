<?php

declare(strict_types=1);

namespace Qserver\Internal\Outage;

use Closure;
use Qserver\Internal\Clock;
use Qserver\Job;
use Throwable;

/**
 * Keeps the outage of a store from using up a backlog. See docs/store-outages.md.
 *
 * A queue in the application's database or Redis stops together with that store, but qserver keeps delivering. After a
 * job fails, a framework therefore calls excuses(), and gives the job back if that returns true. It calls recover()
 * once the job has ended.
 *
 * @internal
 */
final class Guard
{
    /** A job may cause the outage itself, as by taking the last free connection. It must not be repeated for ever. */
    private const MAX_EXCUSES = 5;
    private const REMINDER_SECONDS = 60;

    /** @var array<string, Store> those that the process has used. A broken connection no longer shows that */
    private array $used = [];
    /** The database is not read-only by design: it has accepted writes, or it has refused one to a job. */
    private bool $expectsWrites = false;
    /** @var ?array{Store, string} the store that is down, and the reason */
    private ?array $outage = null;
    /** @var array<string, string> the kinds of store whose connections may be broken */
    private array $broken = [];
    /** @var array<string, int> how often each job was excused */
    private array $excuses = [];

    /**
     * @param Closure(): bool $stopping
     * @param Closure(string): mixed $log
     */
    public function __construct(
        private readonly Stores $stores,
        private readonly Closure $stopping,
        private readonly Closure $log,
    ) {
    }

    /** Checks the database once, when it is first in use, to learn whether it is read-only by design. */
    public function observe(): void
    {
        $database = isset($this->used[Store::DATABASE]) ? null : $this->stores->database(null);
        if ($database !== null) {
            $this->used[Store::DATABASE] = $database;
            $this->problemOf($database, $this->stopping);
        }
    }

    /** Reports whether a store is down, so that the failed job should be given back without using an attempt. */
    public function excuses(Job $job, ?Throwable $error): bool
    {
        if (!$this->findOutage($error)) {
            return false;
        }

        $key = "$job->queue/$job->id";
        $this->excuses[$key] = ($this->excuses[$key] ?? 0) + 1;
        return $this->excuses[$key] <= self::MAX_EXCUSES;
    }

    /** Checks the stores after a failure, and reports whether one is down. That result stands until recover(). */
    public function findOutage(?Throwable $error): bool
    {
        foreach ([Store::DATABASE, Store::REDIS] as $kind) {
            if (Evidence::lostConnection($kind, $error)) {
                $this->broken[$kind] = $kind;
            }
        }
        if ($this->outage !== null) {
            return true;
        }

        $this->expectsWrites = $this->expectsWrites || Evidence::triedToWrite($error);
        $this->used += array_filter([Store::DATABASE => $this->stores->database($error)]);
        $this->used += $this->stores->redis($error);
        foreach ($this->used as $store) {
            $reason = $this->problemOf($store);
            if ($reason !== null) {
                $this->outage = [$store, $reason];
                return true;
            }
        }
        return false;
    }

    public function needsRecovery(): bool
    {
        return $this->outage !== null || $this->broken !== [];
    }

    /** Waits until the store works or the worker is stopping, and drops the connections that may be broken. */
    public function recover(): void
    {
        if ($this->outage !== null) {
            [$store, $reason] = $this->outage;
            $this->broken[$store->name] = $store->name;
            if ($store->name === Store::DATABASE) { // the worker's own connection may be the last that is allowed
                $this->stores->disconnect(Store::DATABASE);
            }
            $this->waitFor($store, $reason);
        }

        array_map($this->stores->disconnect(...), $this->broken);
        $this->outage = null;
        $this->broken = [];
    }

    private function waitFor(Store $store, string $reason): void
    {
        $nextReminder = 0;
        for ($failures = 1; !($this->stopping)(); $failures++) {
            if (Clock::now() >= $nextReminder) {
                $effect = 'so the worker takes no jobs until it does';
                ($this->log)("$store->name does not accept writes ($reason), $effect");
                $nextReminder = Clock::now() + self::REMINDER_SECONDS;
            }

            Clock::backOff($failures);
            $reason = $this->problemOf($store, $this->stopping);
            if ($reason === null) {
                ($this->log)("$store->name accepts writes again");
                return;
            }
        }
    }

    /** Returns why the store is down, or null if it is not. */
    private function problemOf(Store $store, ?Closure $cancelled = null): ?string
    {
        [$health, $reason] = Check::run($store, $cancelled);
        if ($store->name === Store::DATABASE && $health === Health::WRITABLE) {
            $this->expectsWrites = true;
        }

        return match ($health) {
            Health::UNAVAILABLE => $reason,
            Health::READ_ONLY => $this->expectsWrites ? $reason : null,
            default => null,
        };
    }
}
