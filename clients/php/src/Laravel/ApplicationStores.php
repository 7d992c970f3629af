<?php

declare(strict_types=1);

namespace Qserver\Laravel;

use Closure;
use Illuminate\Contracts\Container\Container;
use Illuminate\Database\Connection;
use Illuminate\Redis\RedisManager;
use Illuminate\Support\Arr;
use Illuminate\Support\ConfigurationUrlParser;
use PDO;
use Qserver\Internal\Outage\Check;
use Qserver\Internal\Outage\Evidence;
use Qserver\Internal\Outage\Store;
use Qserver\Internal\Outage\Stores;
use ReflectionProperty;
use Throwable;

/**
 * Finds Laravel's default database, and the Redis connections of its locks, rate limits and Redis queue.
 *
 * @internal
 */
final class ApplicationStores implements Stores
{
    /** SQLite has no server that could be down. */
    private const DRIVERS = ['pgsql', 'mysql', 'mariadb', 'sqlsrv'];

    /** The default connection before the first job, which may switch to a tenant's. */
    private readonly string $database;
    /** Its settings at that time. A job may instead point this connection at a tenant's database. */
    private readonly mixed $settings;

    public function __construct(private readonly Container $app)
    {
        $this->database = (string) $this->config('database.default');
        $this->settings = $this->currentSettings();
    }

    public function database(?Throwable $error): ?Store
    {
        $connection = $this->databaseConnection();
        if ($connection === null || $this->pointsElsewhere()) {
            return null;
        }

        $isOpen = $connection->getRawPdo() instanceof PDO || $connection->getRawReadPdo() instanceof PDO;
        return $isOpen || Evidence::triedToUse(Store::DATABASE, $error)
            ? Store::database($connection->getDriverName(), $this->connectToDatabase(...))
            : null;
    }

    public function redis(?Throwable $error): array
    {
        $manager = $this->redisManager();
        if ($manager === null) {
            return [];
        }

        $config = self::redisConfig()->getValue($manager);
        $stores = [];
        foreach ($this->redisNames() as $name) {
            $couldNotConnect = Evidence::any($error, static fn (Throwable $e): bool => self::isFromOpening($name, $e));
            $isConfigured = isset($config[$name]) || isset($config['clusters'][$name]);
            if (isset($manager->connections()[$name]) || ($couldNotConnect && $isConfigured)) {
                $stores["redis $name"] = Store::redis(fn (): object => self::connectToRedis($manager, $name));
            }
        }
        return $stores;
    }

    public function disconnect(string $store): void
    {
        if ($store === Store::DATABASE) {
            try {
                $this->databaseConnection()?->reconnect(); // this is lazy. After disconnect(), getPdo() would be null
            } catch (Throwable) {
                // A listener of ConnectionEstablished has used the database, which is still down.
            }
            return;
        }

        $manager = $this->redisManager();
        foreach ($manager?->connections() ?? [] as $name => $connection) {
            $manager->purge($name);
            // A persistent connection would be reused. Any other stays open for an object that still holds it, since
            // phpredis 5 would reopen it in database 0.
            try {
                if (self::hasPersistentConnections($manager)) {
                    $connection->disconnect();
                }
            } catch (Throwable) {
                // It is closed already.
            }
        }
    }

    private function databaseConnection(): ?Connection
    {
        $connections = $this->app->resolved('db') ? $this->app->make('db')->getConnections() : [];
        $connection = $connections[$this->database] ?? null;
        $isSupported = $connection instanceof Connection && in_array($connection->getDriverName(), self::DRIVERS, true);
        return $isSupported ? $connection : null;
    }

    private function currentSettings(): mixed
    {
        return $this->config('database.connections')[$this->database] ?? null;
    }

    private function pointsElsewhere(): bool
    {
        return ($this->currentSettings()['database'] ?? null) !== ($this->settings['database'] ?? null);
    }

    /** @return Closure(string): mixed */
    private function connectToDatabase(): Closure
    {
        $config = $this->pointsElsewhere() ? $this->settings : $this->currentSettings(); // a password may be renewed
        $config = (new ConfigurationUrlParser())->parseConfiguration($config);
        unset($config['options'][PDO::ATTR_PERSISTENT]);
        if ($config['driver'] !== 'sqlsrv') { // its driver refuses both options
            $config['options'][PDO::ATTR_TIMEOUT] = Check::SECONDS;
            $config['options'][PDO::ATTR_EMULATE_PREPARES] = true; // PgBouncer may not support prepared statements
        }

        $pdo = $this->app->make('db.factory')->make($config, $this->database)->getPdo();
        return static fn (string $sql): mixed => $pdo->query($sql)->fetchColumn();
    }

    private function redisManager(): ?RedisManager
    {
        $manager = $this->app->resolved('redis') ? $this->app->make('redis') : null;
        return $manager instanceof RedisManager ? $manager : null;
    }

    /** @return array<string> Redis::throttle() and the middleware that are named after Redis use "default" */
    private function redisNames(): array
    {
        $names = ['default', $this->config('queue.connections.redis.connection')];
        foreach (array_filter([$this->config('cache.default'), $this->config('cache.limiter')]) as $name) {
            $cache = $this->config('cache.stores')[$name] ?? [];
            if (($cache['driver'] ?? null) === 'redis') {
                array_push($names, $cache['connection'] ?? null, $cache['lock_connection'] ?? null);
            }
        }
        return array_unique(array_filter($names));
    }

    /** Laravel keeps no record of a connection that it could not open. If PHP hides the arguments, it may be any. */
    private static function isFromOpening(string $name, Throwable $error): bool
    {
        foreach ($error->getTrace() as $call) {
            if ($call['function'] === 'resolve' && is_a($call['class'] ?? '', RedisManager::class, true)) {
                return ($call['args'][0] ?? $name) === $name;
            }
        }
        return false;
    }

    /** A copy of the manager keeps the application's driver, which may be a custom one. */
    private static function connectToRedis(RedisManager $manager, string $name): object
    {
        $config = self::redisConfig()->getValue($manager);
        array_walk_recursive($config, static function (mixed &$value, int|string $key): void {
            $value = $key === 'persistent' ? false : $value;
        });
        if (is_array($config[$name] ?? null) && !isset($config[$name][0])) { // Predis also takes a list of servers
            $config[$name] += array_fill_keys(['timeout', 'read_timeout', 'read_write_timeout'], Check::SECONDS);
        }

        $copy = clone $manager;
        self::redisConfig()->setValue($copy, $config);
        return $copy->resolve($name)->client();
    }

    private static function hasPersistentConnections(RedisManager $manager): bool
    {
        $config = Arr::dot(self::redisConfig()->getValue($manager));
        return preg_grep('/\.persistent$/', array_keys(array_filter($config))) !== [];
    }

    private static function redisConfig(): ReflectionProperty
    {
        return new ReflectionProperty(RedisManager::class, 'config');
    }

    private function config(string $key): mixed
    {
        return $this->app->make('config')->get($key);
    }
}
