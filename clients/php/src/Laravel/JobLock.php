<?php

declare(strict_types=1);

namespace Qserver\Laravel;

use Illuminate\Cache\Repository;
use Illuminate\Contracts\Cache\Lock;
use Illuminate\Contracts\Queue\ShouldBeUnique;
use Illuminate\Events\CallQueuedListener;
use Qserver\Exception\NotSentException;
use Qserver\Exception\RefusedException;
use Qserver\Internal\Host;
use Throwable;

/**
 * The lock that Laravel takes before it dispatches a unique job. It does not outlive a job that is removed from its
 * queue, or that never gets there.
 *
 * @internal
 */
final class JobLock
{
    /** Starts the job key of a message that holds a lock. */
    private const KEY_PREFIX = 'laravel-lock:';
    /** A job that goes to another driver never claims its lock. */
    private const MAX_UNCLAIMED = 1000;

    /** @var array<string, self> by name */
    private static array $unclaimed = [];

    /** The process that has claimed the lock, until it sends the job. */
    private ?int $claimant = null;
    private ?string $key = null;

    private function __construct(private readonly Lock $lock, private readonly LockNote $note, private mixed $seconds)
    {
    }

    /**
     * Makes every cache return this class when Laravel acquires a unique lock. Jobs, listeners, broadcasts and the
     * scheduler all do that, but only newer versions raise an event if it fails, and only for jobs.
     */
    public static function install(): void
    {
        $wrap = static fn (object $store, Lock $lock, string $name, mixed $seconds): self
            => new self($lock, new LockNote($store, $name), $seconds);

        Repository::hasMacro('lock') or Repository::macro('lock', function (mixed ...$arguments) use ($wrap): mixed {
            /** @var Repository $this */
            $lock = $this->getStore()->lock(...$arguments);
            $isAcquiring = array_keys($arguments) === [0, 1] && $lock instanceof Lock
                && is_string($arguments[0]) && str_starts_with($arguments[0], 'laravel_unique_job:');
            return $isAcquiring ? $wrap($this->getStore(), $lock, ...$arguments) : $lock;
        });
    }

    /** Returns the lock that this process has acquired for the job. It is released if it is dropped before send(). */
    public static function claim(mixed $job): ?self
    {
        $isUnique = $job instanceof CallQueuedListener ? $job->shouldBeUnique ?? false : $job instanceof ShouldBeUnique;
        $name = $isUnique ? LockNote::nameOf($job) : '';
        $lock = self::$unclaimed[$name] ?? null;
        if ($lock !== null) {
            unset(self::$unclaimed[$name]);
            $lock->claimant = Host::pid();
        }
        return $lock;
    }

    /** Reports whether a job key is one that send() has made. */
    public static function isKey(?string $key): bool
    {
        return str_starts_with($key ?? '', self::KEY_PREFIX);
    }

    public function get(?callable $callback = null): mixed
    {
        if ($callback !== null) {
            return $this->lock->get($callback);
        }

        WaitingJobs::dropAbandoned();
        $isAcquired = $this->lock->get() || ($this->note->releaseIfOrphaned() && $this->lock->get());
        if ($isAcquired) {
            $this->unclaim();
        }
        return $isAcquired;
    }

    /** Leaves the lock to the connection that gets its job next. */
    public function unclaim(): void
    {
        $this->claimant = null;
        self::$unclaimed[$this->note->name] = $this;
        if (count(self::$unclaimed) > self::MAX_UNCLAIMED) {
            unset(self::$unclaimed[array_key_first(self::$unclaimed)]);
        }
    }

    /** Returns the job key for the message that holds the lock from now on. */
    public function send(): string
    {
        $this->claimant = null;
        return $this->key = self::KEY_PREFIX . bin2hex(random_bytes(12));
    }

    /**
     * Notes where the message is. Any earlier, a job that is on its way would look removed. If the outcome is unknown,
     * the next dispatch finds out whether the job was stored.
     */
    public function sent(string $connection, string $queue, ?Throwable $error): void
    {
        $error instanceof RefusedException || $error instanceof NotSentException
            ? LockNote::attempt($this->lock->release(...))
            : $this->note->write($this->lock, (int) $this->seconds, $connection, $queue, (string) $this->key);
    }

    /** @param array<mixed> $arguments */
    public function __call(string $method, array $arguments): mixed
    {
        return $this->lock->$method(...$arguments);
    }

    /** Releases the lock of a job that was never sent, as after a rollback. */
    public function __destruct()
    {
        if ($this->claimant === Host::pid()) {
            LockNote::attempt($this->lock->release(...));
        }
    }
}
