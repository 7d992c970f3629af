<?php

declare(strict_types=1);

namespace Qserver\Laravel;

use Closure;
use Illuminate\Bus\UniqueLock;
use Illuminate\Container\Container;
use Illuminate\Contracts\Cache\Lock;
use Illuminate\Contracts\Cache\Repository;
use Illuminate\Support\Facades\Cache;
use Illuminate\Support\Facades\Context;
use ReflectionMethod;
use Throwable;

/**
 * An entry beside a unique lock in its cache, which names the message that holds the lock. Without it, or if the cache
 * or the server does not answer, the lock stands.
 *
 * @internal
 */
final class LockNote
{
    /** @param object $store a cache store that has locks */
    public function __construct(private readonly object $store, public readonly string $name)
    {
    }

    public static function of(object $job): ?self
    {
        return self::attempt(static function () use ($job): self {
            $cache = method_exists($job, 'uniqueVia') ? $job->uniqueVia() : null;
            $cache ??= Container::getInstance()->make(Repository::class);
            return new self($cache->getStore(), self::nameOf($job));
        });
    }

    public static function ofContext(): ?self
    {
        return self::attempt(static fn (): self => new self(
            Cache::store(Context::getHidden('laravel_unique_job_cache_store'))->getStore(),
            Context::getHidden('laravel_unique_job_key'),
        ));
    }

    /** Returns the name of the job's lock. Laravel 10 has no public method for that. */
    public static function nameOf(object $job): string
    {
        $locks = Container::getInstance()->make(UniqueLock::class);
        return (new ReflectionMethod($locks, 'getKey'))->invoke($locks, $job);
    }

    /** Returns the result of a step whose failure must not affect the job, or else null. */
    public static function attempt(Closure $step): mixed
    {
        try {
            return $step();
        } catch (Throwable) {
            return null;
        }
    }

    /** @param int $seconds how long the lock lasts, or 0 */
    public function write(Lock $lock, int $seconds, string $connection, string $queue, string $key): void
    {
        self::attempt(function () use ($lock, $seconds, $connection, $queue, $key): void {
            $this->put("qserver:$this->name", [$key, $lock->owner(), $connection, $queue], $seconds);
            if (!$lock->isOwnedByCurrentProcess()) { // the job has already finished
                $this->remove($key);
            }
        });
    }

    /** Removes the note, unless it is that of a newer message. */
    public function remove(string $key): void
    {
        self::attempt(fn (): bool => ($this->store->get("qserver:$this->name")[0] ?? null) === $key
            && $this->store->forget("qserver:$this->name"));
    }

    /**
     * Keeps the lock while a handler runs, because that goes on after its message is canceled or purged.
     *
     * @param int $seconds until its worker must be dead, or 0
     */
    public function markRunning(string $key, int $seconds): void
    {
        self::attempt(fn () => $this->put("qserver:$key", 'running', $seconds));
    }

    public function markStopped(string $key): void
    {
        self::attempt(fn (): mixed => $this->store->forget("qserver:$key"));
    }

    /** Reports whether the lock's message is gone, and then releases the lock, unless it has a new owner. */
    public function releaseIfOrphaned(): bool
    {
        return (bool) self::attempt(function (): bool {
            $note = $this->store->get("qserver:$this->name");
            if ($note === null) {
                return false;
            }

            [$key, $owner, $connection, $queue] = $note;
            $app = Container::getInstance();
            if ($app->make('queue')->connection($connection)->hasKey($queue, $key) || $this->store->get("qserver:$key")) {
                return false;
            }

            if ($this->store->restoreLock($this->name, $owner)->release()) {
                $this->remove($key);
                $app->make('log')->info("qserver: released $this->name, because its job is not in the queue $queue");
            }
            return true;
        });
    }

    private function put(string $name, mixed $value, int $seconds): void
    {
        $seconds > 0 ? $this->store->put($name, $value, $seconds) : $this->store->forever($name, $value);
    }
}
