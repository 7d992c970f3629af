<?php

declare(strict_types=1);

namespace Qserver\Laravel;

use Closure;
use Illuminate\Contracts\Container\Container;
use Illuminate\Redis\RedisManager;
use Illuminate\Support\Arr;
use Illuminate\Support\ConfigurationUrlParser;
use PDO;
use Qserver\Internal\Outage\Store;

/**
 * Laravel's default database, and the Redis connections of its locks, rate limits and Redis queue. They are checked at
 * the addresses that they had before the first job, which may switch to a tenant's.
 *
 * @internal
 */
final class ApplicationStores
{
    /** SQLite has no server that could be down. */
    private const DRIVERS = ['pgsql', 'mysql', 'mariadb', 'sqlsrv'];

    /** @var array<string, Store> by kind and connection name */
    public array $all = [];

    /** @var array<string, mixed> config/database.php */
    private readonly array $config;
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
                $this->all["redis $name"] = Store::redis(fn (): object => $this->connectToRedis($name));
            }
        }
        $this->all["database {$this->config['default']}"] = Store::database($this->connectToDatabase(...));
    }

    public function holdsCacheAndHangs(?Store $store): bool
    {
        return $store?->health === Store::NO_ANSWER && $store === ($this->all[$this->cache] ?? null);
    }

    public function disconnect(string $kind): void
    {
        $databases = $kind === Store::DATABASE && $this->app->resolved('db') ? $this->app->make('db') : null;
        foreach ($databases?->getConnections() ?? [] as $connection) {
            $canReconnect = isset($this->app->make('config')->get('database.connections')[$connection->getName()]);
            if ($canReconnect && in_array($connection->getDriverName(), self::DRIVERS, true)) {
                // After disconnect(), getPdo() would be null. This is lazy, but a listener may throw.
                rescue($connection->reconnect(...), report: false);
            }
        }

        $redis = $kind === Store::REDIS && $this->app->resolved('redis') ? $this->app->make('redis') : null;
        foreach ($redis instanceof RedisManager ? $redis->connections() ?? [] : [] as $name => $connection) {
            $redis->purge($name);
            // A persistent connection would be reused. Any other stays open for an object that still holds it,
            // since phpredis 5 would reopen it in database 0.
            if (preg_grep('/\.persistent$/', array_keys(array_filter(Arr::dot($this->config['redis']))))) {
                rescue(static fn (): mixed => $connection->disconnect(), report: false);
            }
        }
    }

    /** @return array{string, Closure(string): mixed} */
    private function connectToDatabase(): array
    {
        $config = $this->settings('connections', $this->config['default']);
        if (!in_array($config['driver'] ?? null, self::DRIVERS, true)) {
            throw new \Error('the default connection has no server'); // its health is then unknown
        }

        unset($config['options'][PDO::ATTR_PERSISTENT]);
        if ($config['driver'] !== 'sqlsrv') { // its driver refuses the option
            $config['options'][PDO::ATTR_EMULATE_PREPARES] = true; // PgBouncer may not support prepared statements
        }

        $connection = $this->app->make('db.factory')->make($config, $this->config['default']);
        $pdo = $connection->getPdo();
        $connection->disconnect(); // it is part of a cycle, and would keep $pdo open
        return [$config['driver'], static fn (string $sql): mixed => $pdo->query($sql)->fetchColumn()];
    }

    private function connectToRedis(string $name): object
    {
        $config = $this->config['redis'];
        if (isset($config[$name])) { // otherwise it is a cluster
            $config[$name] = $this->settings('redis', $name);
        }
        array_walk_recursive($config, static function (mixed &$value, int|string $key): void {
            $value = $key === 'persistent' ? false : $value;
        });

        $manager = clone $this->app->make('redis'); // a copy keeps the application's custom drivers
        $manager->__construct($this->app, $config['client'] ?? 'phpredis', $config);
        return $manager->resolve($name)->client();
    }

    /** @return array<string, mixed> a connection's settings for a check, with those of its URL */
    private function settings(string $section, string $name): array
    {
        $parse = (new ConfigurationUrlParser())->parseConfiguration(...);
        $current = $this->app->make('config')->get("database.$section")[$name] ?? [];
        return Store::settings($parse($this->config[$section][$name] ?? []), $parse($current));
    }
}
