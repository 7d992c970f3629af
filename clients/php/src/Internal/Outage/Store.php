<?php

declare(strict_types=1);

namespace Qserver\Internal\Outage;

use Closure;
use Error;
use Throwable;

/**
 * A database or Redis that the application uses, and the question that tells whether it accepts writes.
 *
 * @internal
 */
final class Store
{
    public const DATABASE = 'the database';
    public const REDIS = 'Redis';

    private const KEY = 'qserver-probe';
    private const POSTGRESQL = "SELECT CASE
        WHEN current_setting('transaction_read_only') = 'off' THEN 'writable'
        WHEN setting = 'on' AND source IN ('user', 'database user', 'client') THEN 'unknown'
        ELSE 'read-only' END
        FROM pg_settings WHERE name = 'default_transaction_read_only'";
    private const MYSQL = 'SELECT CONCAT(@@global.read_only, @@global.innodb_read_only)';
    /** MySQL spells a switch that is off as 0, and MariaDB as OFF. */
    private const BOTH_OFF = '/^(0|OFF){2}$/';
    /** Matches the replies of a working store that does not permit or understand the question. */
    private const UNSUPPORTED = '/\bNOPERM\b|unknown command|SQLSTATE\[(42|0A)\w+\]:|Unknown system variable/';

    /** @param Closure(): Health::* $ask */
    private function __construct(public readonly string $name, private readonly Closure $ask)
    {
    }

    /**
     * @param string $driver the framework's name for it, such as pdo_pgsql
     * @param Closure(): (Closure(string): mixed) $connect opens a new connection, and returns a function that runs a
     *     query on it and returns the first value
     */
    public static function database(string $driver, Closure $connect): self
    {
        return new self(self::DATABASE, static function () use ($driver, $connect): string {
            $query = $connect();
            return match (true) {
                str_contains($driver, 'pgsql') => $query(self::POSTGRESQL),
                str_contains($driver, 'mysql'), $driver === 'mariadb'
                    => preg_match(self::BOTH_OFF, $query(self::MYSQL)) ? Health::WRITABLE : Health::READ_ONLY,
                default => Health::WRITABLE,
            };
        });
    }

    /**
     * SET with XX writes nothing, because the key does not exist. Redis nevertheless refuses it like any other write.
     *
     * @param Closure(): object $connect returns a new client of phpredis, Relay or Predis
     */
    public static function redis(Closure $connect): self
    {
        return new self(self::REDIS, static function () use ($connect): string {
            $client = $connect();
            if (is_a($client, 'Predis\ClientInterface')) {
                $reply = $client->set(self::KEY, '1', 'XX');
                $refusal = is_a($reply, 'Predis\Response\ErrorInterface') ? $reply->getMessage() : null;
            } else {
                $keepsErrors = method_exists($client, 'getLastError');
                if ($keepsErrors) { // a hosted Redis may have refused SELECT, which the application ignores
                    $client->clearLastError();
                }
                $client->set(self::KEY, '1', ['xx']);
                $refusal = $keepsErrors ? $client->getLastError() : null;
            }
            return $refusal ? throw new \RuntimeException($refusal) : Health::WRITABLE;
        });
    }

    /** @return array{Health::*, string} with the reason, if writes are refused. It blocks if the store hangs */
    public function ask(): array
    {
        try {
            return [($this->ask)(), 'it is read-only'];
        } catch (Throwable $error) {
            $isUnsupported = $error instanceof Error || preg_match(self::UNSUPPORTED, $error->getMessage());
            $reason = trim(explode("\n", $error->getMessage())[0]);
            return [$isUnsupported ? Health::UNKNOWN : Health::UNAVAILABLE, $reason];
        }
    }
}
