<?php

declare(strict_types=1);

namespace Qserver\Internal;

use Closure;
use Throwable;

/**
 * Holds up a worker whose job has failed because Redis is down.
 *
 * A queue in Redis stops together with the application's locks and rate limits. qserver keeps delivering, so without
 * this wait, a short outage would use up the attempts of a whole backlog.
 *
 * @internal
 */
final class RedisOutage
{
    /** In seconds. The limit lets other jobs run even if Redis never returns. */
    private const LONGEST_WAIT = 30;
    private const CLIENT_ERRORS = [
        'RedisException',
        'RedisClusterException',
        'Predis\PredisException',
        'Relay\Exception',
    ];

    /**
     * Reports whether the error or one of its causes comes from a Redis client.
     *
     * @param list<string> $others further exception classes that count
     */
    public static function mayHaveCaused(Throwable $error, array $others = []): bool
    {
        for ($cause = $error; $cause !== null; $cause = $cause->getPrevious()) {
            foreach ([...self::CLIENT_ERRORS, ...$others] as $class) {
                if ($cause instanceof $class) {
                    return true;
                }
            }
        }
        return false;
    }

    /** Reports whether Redis is up, but has refused a login or a command. No wait cures that. */
    public static function isRefusal(Throwable $error): bool
    {
        return self::mentions($error, '/\b(NOPERM|NOAUTH|WRONGPASS)\b/');
    }

    /** Reports whether phpredis has given up on its connection, which then fails even though Redis is back. */
    public static function isConnectionDead(Throwable $error): bool
    {
        return self::mentions($error, '/^(Redis server .*went away|Connection lost)/');
    }

    /**
     * Waits until Redis responds, the worker is stopping or the limit is reached. Returns whether Redis was down.
     *
     * @param Closure(): bool $isDown must open a new connection, because phpredis does not revive a failed one
     * @param Closure(): bool $stopping
     * @param Closure(string): mixed $log
     */
    public static function waitOut(Closure $isDown, Closure $stopping, Closure $log): bool
    {
        $deadline = Clock::now() + self::LONGEST_WAIT;
        if ($stopping() || !$isDown()) {
            return false;
        }

        $log('Redis is unreachable, so the worker waits for it for up to ' . self::LONGEST_WAIT . ' seconds');
        $failures = 0;
        do {
            Clock::backOff(++$failures);
        } while (Clock::now() < $deadline && !$stopping() && $isDown());
        return true;
    }

    private static function mentions(Throwable $error, string $pattern): bool
    {
        for ($cause = $error; $cause !== null; $cause = $cause->getPrevious()) {
            if (preg_match($pattern, $cause->getMessage())) {
                return true;
            }
        }
        return false;
    }
}
