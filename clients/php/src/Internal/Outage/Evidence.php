<?php

declare(strict_types=1);

namespace Qserver\Internal\Outage;

use Closure;
use Throwable;

/**
 * Reads from a job's error, and its causes, what a store cannot tell afterward. None of this decides whether a store is
 * down.
 *
 * @internal
 */
final class Evidence
{
    private const DATABASE_CLIENTS = '/^(PDOException|Doctrine\\\\DBAL\\\\)/';
    private const REDIS_CLIENTS = '/^(Redis|Predis\\\\|Relay\\\\|Symfony\\\\Component\\\\Lock\\\\)/';
    private const REFUSED_WRITE = '/SQLSTATE\[25006\]|read.only(=\w+)? (transaction|option|mode)/i';
    private const BROKEN_DATABASE = '/SQLSTATE\[(08|57P)|gone away|Lost connection|Connection refused'
        . '|(closed the|terminating|no) connection|SSL (SYSCALL|connection)/';
    private const BROKEN_REDIS = '/\b(READONLY|NOAUTH)\b|went away|Connection (lost|refused)|read error on connection'
        . '|Error while (reading|writing)|Stream is already at the end/';

    /** Reports whether the job has used a client of that kind of store, even if it could not connect. */
    public static function triedToUse(string $store, ?Throwable $error): bool
    {
        $clients = $store === Store::DATABASE ? self::DATABASE_CLIENTS : self::REDIS_CLIENTS;
        return self::any($error, static fn (Throwable $cause): bool => (bool) preg_match($clients, $cause::class));
    }

    /** Reports whether the job has tried to write to a read-only database. */
    public static function triedToWrite(?Throwable $error): bool
    {
        return self::triedToUse(Store::DATABASE, $error) && self::mentions($error, self::REFUSED_WRITE);
    }

    /**
     * Reports whether the job's own connection has failed. It may stay broken, or attached to a former primary, even
     * though the store works again.
     */
    public static function lostConnection(string $store, ?Throwable $error): bool
    {
        if (!self::triedToUse($store, $error)) {
            return false;
        }
        return $store === Store::DATABASE
            ? self::triedToWrite($error) || self::mentions($error, self::BROKEN_DATABASE)
            : self::mentions($error, self::BROKEN_REDIS);
    }

    /** @param Closure(Throwable): bool $matches */
    public static function any(?Throwable $error, Closure $matches): bool
    {
        for ($cause = $error; $cause !== null; $cause = $cause->getPrevious()) {
            if ($matches($cause)) {
                return true;
            }
        }
        return false;
    }

    private static function mentions(?Throwable $error, string $text): bool
    {
        return self::any($error, static fn (Throwable $cause): bool => (bool) preg_match($text, $cause->getMessage()));
    }
}
