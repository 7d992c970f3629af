<?php

declare(strict_types=1);

namespace Qserver\Symfony;

use Closure;
use Error;
use Qserver\Internal\Outage\Store;
use Symfony\Component\Cache\Adapter\RedisAdapter;
use Symfony\Component\Lock\Store\RedisStore;
use Throwable;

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

    /** The parameters that tell which database a connection is for, and those that an application may renew. */
    private const ADDRESS = ['host' => 0, 'port' => 0, 'unix_socket' => 0, 'dbname' => 0];
    private const LOGIN = ['user' => 0, 'password' => 0];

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
        if (!preg_match('/^(redis|valkey)s?:/', $source)) {
            throw new Error('the lock store is not in Redis'); // its health is then unknown
        }
        return RedisAdapter::createConnection(preg_replace('/(?<=[?&])persistent(_id)?=[^&]*/', '', $source));
    }

    /**
     * @param ?string $kind includes the stores of this kind that the application has not used yet
     * @return array<string, Store> without SQLite, which has no server that could be down
     */
    public function all(?string $kind = null): array
    {
        $services = iterator_to_array($this->services);
        foreach (array_diff_key([...$this->copies], $this->stores) as $id => $copy) {
            $service = $services[$id] ?? null;
            if ($id !== self::DATABASE) {
                if ($service === null ? $kind === Store::REDIS : $service instanceof RedisStore) {
                    $this->stores[$id] = Store::redis(static fn (): ?bool => null, $copy);
                }
            } elseif ($service === null ? $kind === Store::DATABASE : !str_contains(self::driver($service), 'sqlite')) {
                $isOpen = fn (): bool => $this->database()?->isConnected() ?? false;
                $driver = fn (): string => self::driver($this->database() ?? $copy());
                $this->stores[$id] = Store::database($driver, $isOpen, $this->connect(...));
            }
        }
        return $this->stores;
    }

    /** A lock store cannot be given a new client, so the worker exits, but only once a new one could do better. */
    public function disconnect(WorkerListener $worker, string $kind): void
    {
        $health = array_column(array_diff_key($this->all(), [self::DATABASE => null]), 'health');
        $isRedis = static fn (object $service): bool => $service instanceof RedisStore;
        $hasClient = array_filter(iterator_to_array($this->services), $isRedis) !== [];
        if ($kind === Store::REDIS && $hasClient && array_diff($health, ['writable', 'unknown', null]) === []) {
            $worker->stop();
        } elseif ($kind === Store::DATABASE && isset($this->stores[self::DATABASE])) {
            $this->database()?->close();
        }
    }

    /** Returns Doctrine's default connection, if the container has created it. */
    private function database(): ?object
    {
        return iterator_to_array($this->services)[self::DATABASE] ?? null;
    }

    private static function driver(object $connection): string
    {
        return $connection->getParams()['driver'] ?? $connection->getParams()['primary']['driver'] ?? '';
    }

    /** @return array<string, mixed> */
    private static function params(object $connection): array
    {
        return $connection->getParams()['primary'] ?? $connection->getParams();
    }

    private function connect(): Closure
    {
        $copy = $this->copies[self::DATABASE]();
        $params = ['persistent' => false] + self::params($copy);
        if (str_starts_with($params['driver'] ?? self::driver($copy), 'pdo_')) {
            unset($params['driverOptions'][\PDO::ATTR_PERSISTENT]);
        }

        // The application may have renewed its login. But the new one may also be a tenant's, which can be disabled.
        $current = self::params($this->database() ?? $copy);
        $isSameDatabase = array_intersect_key($current, self::ADDRESS) == array_intersect_key($params, self::ADDRESS);
        $renewed = $isSameDatabase ? array_replace($params, array_intersect_key($current, self::LOGIN)) : $params;

        $errors = [];
        foreach ($renewed === $params ? [$params] : [$renewed, $params] as $choice) {
            try {
                $connection = $copy->getDriver()->connect($choice);
                return static fn (string $sql): mixed => $connection->query($sql)->fetchOne();
            } catch (Throwable $error) {
                $errors[] = $error;
            }
        }
        throw $errors[0];
    }
}
