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
use Qserver\Internal\Outage\Store;

/**
 * Laravel's default database, and the Redis connections of its locks, rate limits and Redis queue. They are checked as
 * configured before the first job, which may switch to a tenant's.
 *
 * @internal
 */
final class ApplicationStores
{
    /** SQLite has no server that could be down. */
    private const DRIVERS = ['pgsql', 'mysql', 'mariadb', 'sqlsrv'];

    /** @var array<string, mixed> config/database.php */
    private readonly array $config;
    /** @var array<string, Store> by kind and connection name */
    private array $stores = [];
    /** The key of the store that holds the default cache. */
    private readonly string $cache;

    public function __construct(private readonly Container $app)
    {
        $config = $app->make('config');
        $this->config = $config->get('database', []) + ['default' => '', 'redis' => []];
        $cache = $config->get('cache.stores')[$config->get('cache.default') ?? ''] ?? [];
        $driver = $cache['driver'] ?? '';
        $cacheName = $cache['connection'] ?? ($driver === 'redis' ? 'default' : $this->config['default']);
        $this->cache = "$driver $cacheName";

        // The cache comes first, so that it is known to hang if several connections share a frozen server.
        $names = [];
        foreach ([$cache, $config->get('cache.stores')[$config->get('cache.limiter') ?? ''] ?? []] as $store) {
            if (($store['driver'] ?? null) === 'redis') {
                array_push($names, $store['connection'] ?? 'default', $store['lock_connection'] ?? 'default');
            }
        }
        foreach ([...$names, 'default', $config->get('queue.connections.redis.connection') ?? 'default'] as $name) {
            if (isset($this->config['redis'][$name]) || isset($this->config['redis']['clusters'][$name])) {
                $isOpen = fn (): bool => isset($this->redisConnections()[$name]);
                $this->stores["redis $name"] = Store::redis($isOpen, fn (): object => $this->connectToRedis($name));
            }
        }
    }

    /** @return array<string, Store> */
    public function all(): array
    {
        $driver = $this->database()?->getDriverName();
        if ($driver !== null) {
            $isOpen = fn (): bool => $this->database()?->getRawPdo() instanceof PDO
                || $this->database()?->getRawReadPdo() instanceof PDO;
            $key = "database {$this->config['default']}";
            $this->stores[$key] ??= Store::database($driver, $isOpen, $this->connectToDatabase(...));
        }
        return $this->stores;
    }

    public function holdsCacheAndHangs(?Store $store): bool
    {
        return $store?->health === Store::NO_ANSWER && $store === ($this->stores[$this->cache] ?? null);
    }

    public function disconnect(string $kind, bool $duringJob): void
    {
        if ($kind === Store::DATABASE && !($duringJob && $this->database()?->transactionLevel() > 0)) {
            // After disconnect(), getPdo() would be null. This is lazy, but a ConnectionEstablished listener may throw.
            rescue(fn (): mixed => $this->database()?->reconnect(), report: false);
        }

        foreach ($kind === Store::REDIS ? $this->redisConnections() : [] as $name => $connection) {
            $this->app->make('redis')->purge($name);
            // A persistent connection would be reused. Any other stays open for an object that still holds it,
            // since phpredis 5 would reopen it in database 0.
            if (preg_grep('/\.persistent$/', array_keys(array_filter(Arr::dot($this->config['redis']))))) {
                rescue(static fn (): mixed => $connection->disconnect(), report: false);
            }
        }
    }

    private function database(): ?Connection
    {
        $connections = $this->app->resolved('db') ? $this->app->make('db')->getConnections() : [];
        $connection = $connections[$this->config['default']] ?? null;
        $isSupported = $connection instanceof Connection && in_array($connection->getDriverName(), self::DRIVERS, true);
        return $isSupported ? $connection : null;
    }

    private function connectToDatabase(): Closure
    {
        $name = $this->config['default'];
        $config = $this->config['connections'][$name] ?? throw new \Error('the connection has no configuration');
        $current = $this->app->make('config')->get('database.connections')[$name] ?? [];
        if (Arr::except($current, 'password') === Arr::except($config, 'password')) { // a password may be renewed
            $config = $current;
        }

        $config = (new ConfigurationUrlParser())->parseConfiguration($config);
        unset($config['options'][PDO::ATTR_PERSISTENT]);
        if ($config['driver'] !== 'sqlsrv') { // its driver refuses the option
            $config['options'][PDO::ATTR_EMULATE_PREPARES] = true; // PgBouncer may not support prepared statements
        }

        $connection = $this->app->make('db.factory')->make($config, $name);
        $pdo = $connection->getPdo();
        $connection->disconnect(); // it is part of a cycle, and would keep $pdo open
        return static fn (string $sql): mixed => $pdo->query($sql)->fetchColumn();
    }

    /** @return array<string, object> */
    private function redisConnections(): array
    {
        $manager = $this->app->resolved('redis') ? $this->app->make('redis') : null;
        return $manager instanceof RedisManager ? $manager->connections() ?? [] : [];
    }

    private function connectToRedis(string $name): object
    {
        $config = $this->config['redis'];
        array_walk_recursive($config, static function (mixed &$value, int|string $key): void {
            $value = $key === 'persistent' ? false : $value;
        });

        $manager = clone $this->app->make('redis'); // a copy keeps the application's custom drivers
        $manager->__construct($this->app, $config['client'] ?? 'phpredis', $config);
        return $manager->resolve($name)->client();
    }
}
