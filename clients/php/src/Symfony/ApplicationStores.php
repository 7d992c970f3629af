<?php

declare(strict_types=1);

namespace Qserver\Symfony;

use Closure;
use Error;
use Qserver\Internal\Outage\Store;
use Symfony\Component\Cache\Adapter\RedisAdapter;
use Symfony\Component\Lock\Store\RedisStore;

/**
 * Doctrine's default connection, and the lock stores that are in Redis. The checks use new copies of these services,
 * which no handler has pointed at a tenant's store.
 *
 * @internal
 */
final class ApplicationStores
{
    /** DoctrineBundle's alias of the default connection. */
    public const DATABASE = 'database_connection';

    /** @var array<string, Store> by service ID */
    public array $all = [];

    /**
     * @param iterable<string, object> $services yields those that the container has created, by ID
     * @param array<string, Closure(): object> $copies creates another connection or client for each, by ID
     */
    public function __construct(private readonly iterable $services, array $copies)
    {
        foreach ($copies as $id => $copy) {
            $this->all[$id] = $id === self::DATABASE
                ? Store::database(fn (): array => $this->connect($copy()))
                : Store::redis($copy);
        }
    }

    /** @param string|object $source a lock store's DSN, or an unshared copy of a connection */
    public static function copy(#[\SensitiveParameter] string|object $source): object
    {
        if (is_object($source)) {
            return $source;
        }
        if (!preg_match('/^(redis|valkey)s?:/', $source)) {
            throw new Error('the lock store is not in Redis'); // its health is then unknown
        }
        return RedisAdapter::createConnection(preg_replace('/(?<=[?&])persistent(_id)?=[^&]*/', '', $source));
    }

    /** A lock store cannot be given a new client, so the worker exits, but only once a new one could do better. */
    public function disconnect(WorkerListener $worker, string $kind): void
    {
        $health = array_column(array_diff_key($this->all, [self::DATABASE => null]), 'health');
        $isRedis = static fn (object $service): bool => $service instanceof RedisStore;
        $hasClient = array_filter(iterator_to_array($this->services), $isRedis) !== [];
        if ($kind === Store::REDIS && $hasClient && array_diff($health, ['writable', 'unknown', null]) === []) {
            $worker->stop();
        } elseif ($kind === Store::DATABASE && !str_contains(self::params($this->database())['driver'], 'sqlite')) {
            $this->database()?->close();
        }
    }

    /** Returns Doctrine's default connection, if the container has created it. */
    private function database(): ?object
    {
        return iterator_to_array($this->services)[self::DATABASE] ?? null;
    }

    /** @return array<string, mixed> those of the primary, if the connection has replicas */
    private static function params(?object $connection): array
    {
        $params = $connection?->getParams() ?? [];
        return ($params['primary'] ?? $params) + ['driver' => $params['driver'] ?? ''];
    }

    /** @return array{string, Closure(string): mixed} */
    private function connect(object $copy): array
    {
        $params = ['persistent' => false] + Store::settings(self::params($copy), self::params($this->database()));
        if (str_starts_with($params['driver'], 'pdo_')) {
            unset($params['driverOptions'][\PDO::ATTR_PERSISTENT]);
        }

        $connection = $copy->getDriver()->connect($params);
        return [$params['driver'], static fn (string $sql): mixed => $connection->query($sql)->fetchOne()];
    }
}
