<?php

declare(strict_types=1);

namespace Qserver\Symfony;

use Closure;
use Qserver\Internal\Outage\Check;
use Qserver\Internal\Outage\Evidence;
use Qserver\Internal\Outage\Store;
use Qserver\Internal\Outage\Stores;
use ReflectionProperty;
use Symfony\Component\Cache\Adapter\RedisAdapter;
use Symfony\Component\Lock\Store\RedisStore;
use Throwable;

/**
 * Finds Doctrine's default connection, and the lock stores that are in Redis.
 *
 * @internal
 */
final class ApplicationStores implements Stores
{
    /**
     * @param iterable<object> $databases yields the default connection, once the container has created it
     * @param iterable<string, object> $lockStores yields those that the container has created, by ID
     * @param array<string, Closure(): object> $newClients opens another connection to each lock store, by ID
     */
    public function __construct(
        private readonly iterable $databases,
        private readonly iterable $lockStores,
        private readonly array $newClients,
        private readonly WorkerListener $worker,
    ) {
    }

    /** @param string|object $source a lock store's DSN, or an unshared copy of its client */
    public static function newClient(#[\SensitiveParameter] string|object $source): object
    {
        if (is_object($source)) {
            return $source;
        }
        $dsn = preg_replace('/(?<=[?&])persistent(_id)?=[^&]*/', '', $source);
        return RedisAdapter::createConnection($dsn, ['timeout' => Check::SECONDS, 'read_timeout' => Check::SECONDS]);
    }

    public function database(?Throwable $error): ?Store
    {
        foreach ($this->databases as $connection) {
            if ($connection->isConnected() || Evidence::triedToUse(Store::DATABASE, $error)) {
                return self::storeOf($connection);
            }
        }
        return null;
    }

    public function redis(?Throwable $error): array
    {
        $stores = [];
        foreach ($this->lockStores as $id => $store) {
            if ($store instanceof RedisStore && (self::isOpen($store) || Evidence::triedToUse(Store::REDIS, $error))) {
                $stores[$id] = Store::redis($this->newClients[$id]);
            }
        }
        return $stores;
    }

    /** A lock store cannot be given a new client, and phpredis does not revive a failed one, so the worker exits. */
    public function disconnect(string $store): void
    {
        if ($store === Store::REDIS) {
            $this->worker->stop();
            return;
        }

        foreach ($this->databases as $connection) {
            if (self::storeOf($connection) !== null) {
                $connection->close();
            }
        }
    }

    /** Returns null for SQLite, which has no server that could be down. */
    private static function storeOf(object $connection): ?Store
    {
        $params = $connection->getParams();
        $driver = $params['driver'] ?? $params['primary']['driver'] ?? '';
        if (str_contains($driver, 'sqlite')) {
            return null;
        }

        $params = ['persistent' => false] + ($params['primary'] ?? $params);
        if (str_starts_with($driver, 'pdo_')) {
            unset($params['driverOptions'][\PDO::ATTR_PERSISTENT]);
        }
        return Store::database($driver, static function () use ($connection, $params): Closure {
            $new = $connection->getDriver()->connect($params);
            return static fn (string $sql): mixed => $new->query($sql)->fetchOne();
        });
    }

    /** Symfony creates a lock store with each service that might need it, but connects only for the first lock. */
    private static function isOpen(RedisStore $store): bool
    {
        $client = (new ReflectionProperty(RedisStore::class, 'redis'))->getValue($store);
        return match (true) {
            method_exists($client, 'isLazyObjectInitialized') => $client->isLazyObjectInitialized(),
            is_a($client, 'Predis\Client') => $client->isConnected(),
            default => true,
        };
    }
}
