<?php

declare(strict_types=1);

namespace Qserver\Symfony;

use Closure;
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
    private array $stores = [];

    /**
     * @param iterable<string, object> $services yields those that the container has created, by ID
     * @param array<string, Closure(): object> $copies creates another connection or client for each, by ID. The
     *     declared type is wider, because cache:clear calls this from a container that was cached with package 0.6
     */
    public function __construct(private readonly iterable $services, private readonly iterable $copies)
    {
    }

    /** @param string|object $source a lock store's DSN, or an unshared copy of a connection */
    public static function copy(#[\SensitiveParameter] string|object $source): object
    {
        if (is_object($source)) {
            return $source;
        }
        return RedisAdapter::createConnection(preg_replace('/(?<=[?&])persistent(_id)?=[^&]*/', '', $source));
    }

    /** @return array<string, Store> without SQLite, which has no server that could be down */
    public function all(): array
    {
        foreach ($this->services as $id => $service) {
            if ($service instanceof RedisStore) {
                $this->stores[$id] ??= Store::redis(static fn (): ?bool => null, $this->copies[$id]);
            } elseif ($id === self::DATABASE && !isset($this->stores[$id])) {
                $driver = $service->getParams()['driver'] ?? $service->getParams()['primary']['driver'] ?? '';
                if (!str_contains($driver, 'sqlite')) {
                    $this->stores[$id] = Store::database($driver, $service->isConnected(...), $this->connect(...));
                }
            }
        }
        return $this->stores;
    }

    /** A lock store cannot be given a new client, so the worker exits, but only once a new one could do better. */
    public function disconnect(WorkerListener $worker, string $kind): void
    {
        $health = array_column(array_diff_key($this->all(), [self::DATABASE => null]), 'health');
        if ($kind === Store::REDIS && array_diff($health, ['writable', 'unknown', null]) === []) {
            $worker->stop();
        } elseif ($kind === Store::DATABASE && isset($this->stores[self::DATABASE])) {
            iterator_to_array($this->services)[self::DATABASE]->close();
        }
    }

    private function connect(): Closure
    {
        $copy = $this->copies[self::DATABASE]();
        $params = ['persistent' => false] + ($copy->getParams()['primary'] ?? $copy->getParams());
        if (str_starts_with($params['driver'] ?? $copy->getParams()['driver'] ?? '', 'pdo_')) {
            unset($params['driverOptions'][\PDO::ATTR_PERSISTENT]);
        }

        $connection = $copy->getDriver()->connect($params);
        return static fn (string $sql): mixed => $connection->query($sql)->fetchOne();
    }
}
