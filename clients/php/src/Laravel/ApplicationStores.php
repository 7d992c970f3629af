<?php

declare(strict_types=1);

namespace Qserver\Laravel;

use Closure;
use Exception;
use Illuminate\Contracts\Container\Container;
use Illuminate\Database\Connection;
use Illuminate\Database\Events\ConnectionEstablished;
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
    private const SERVER = ['driver', 'host', 'port', 'unix_socket'];
    private const DATABASE = [...self::SERVER, 'database'];

    /** @var array<string, mixed> config/database.php */
    private readonly array $config;
    /** @var array<string, Store> by kind and connection name */
    private array $stores = [];
    /** The key of the store that holds the default cache. */
    private readonly string $cache;
    /** @var array<string, mixed> the settings of the default database; empty if they are missing or malformed */
    private readonly array $database;
    private bool $usesOwnDatabase = false;
    /** @var ?array<string, mixed> the settings of the latest connection to another database on its server */
    private ?array $tenant = null;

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

        $settings = $this->config['connections'][$this->config['default']] ?? [];
        $this->database = rescue(static fn (): array => self::parse($settings), [], report: false);
        array_map($this->noteUse(...), $this->databases());
        // A job may purge its tenant's connection before it fails.
        $app->make('events')->listen(fn (ConnectionEstablished $event) => $this->noteUse($event->connection));
    }

    /**
     * @param ?string $kind of the stores to include even if this process has not used them
     * @return array<string, Store>
     */
    public function all(?string $kind = null): array
    {
        if (!isset($this->stores["database {$this->config['default']}"])) {
            array_map($this->noteUse(...), $this->databases()); // an earlier listener may have thrown
        }
        if ($kind === Store::DATABASE && in_array($this->database['driver'] ?? null, self::DRIVERS, true)) {
            $this->addDatabase($this->database['driver']);
        }
        return $this->stores;
    }

    public function holdsCacheAndHangs(?Store $store): bool
    {
        return $store?->health === Store::NO_ANSWER && $store === ($this->stores[$this->cache] ?? null);
    }

    public function disconnect(string $kind, bool $duringJob): void
    {
        foreach ($kind === Store::DATABASE ? $this->databases() : [] as $connection) {
            if (!$duringJob || $connection->transactionLevel() === 0) {
                // After disconnect(), getPdo() would be null. This is lazy, but a listener may throw.
                rescue($connection->reconnect(...), report: false);
            }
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

    /** @return array<Connection> */
    private function databases(): array
    {
        $connections = $this->app->resolved('db') ? $this->app->make('db')->getConnections() : [];
        return array_filter($connections, $this->isUseOfDatabase(...));
    }

    /** That is the default connection, wherever it points, and any other to the same server. */
    private function isUseOfDatabase(mixed $connection): bool
    {
        if (!$connection instanceof Connection || !in_array($connection->getDriverName(), self::DRIVERS, true)) {
            return false;
        }
        return $connection->getName() === $this->config['default']
            || self::share(self::SERVER, $connection->getConfig(), $this->database);
    }

    private function noteUse(mixed $connection): void
    {
        if (!$this->isUseOfDatabase($connection)) {
            return;
        }

        $this->addDatabase($connection->getDriverName());
        if (self::share(self::DATABASE, $connection->getConfig(), $this->database)) {
            $this->usesOwnDatabase = true;
        } elseif (self::share(self::SERVER, $connection->getConfig(), $this->database)) {
            $this->tenant = $connection->getConfig();
        }
    }

    private function addDatabase(string $driver): void
    {
        $key = "database {$this->config['default']}";
        $this->stores[$key] ??= Store::database($driver, $this->isDatabaseOpen(...), $this->connectToDatabase(...));
    }

    private function isDatabaseOpen(): bool
    {
        foreach ($this->databases() as $connection) {
            if ($connection->getRawPdo() instanceof PDO || $connection->getRawReadPdo() instanceof PDO) {
                return true;
            }
        }
        return false;
    }

    private function connectToDatabase(): Closure
    {
        if ($this->database === []) {
            throw new \Error('the connection has no configuration');
        }

        $current = $this->app->make('config')->get('database.connections')[$this->config['default']] ?? [];
        $choices = self::logins($this->database, self::parse($current));
        if (!$this->usesOwnDatabase && $this->tenant !== null) { // the configured database may be a placeholder
            $choices[] = $this->tenant;
        }
        return self::connectWithAny($choices, $this->openDatabase(...));
    }

    /** @param array<string, mixed> $config */
    private function openDatabase(#[\SensitiveParameter] array $config): Closure
    {
        unset($config['options'][PDO::ATTR_PERSISTENT]);
        if ($config['driver'] !== 'sqlsrv') { // its driver refuses the option
            $config['options'][PDO::ATTR_EMULATE_PREPARES] = true; // PgBouncer may not support prepared statements
        }

        $connection = $this->app->make('db.factory')->make($config, $this->config['default']);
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
        if (!isset($this->config['redis'][$name])) { // a cluster
            return $this->openRedis($name, $this->config['redis']);
        }

        $current = $this->app->make('config')->get('database.redis')[$name] ?? [];
        return self::connectWithAny(
            self::logins(self::parse($this->config['redis'][$name]), self::parse($current)),
            fn (array $settings): object => $this->openRedis($name, [$name => $settings] + $this->config['redis']),
        );
    }

    /** @param array<string, mixed> $config of all Redis connections */
    private function openRedis(string $name, #[\SensitiveParameter] array $config): object
    {
        array_walk_recursive($config, static function (mixed &$value, int|string $key): void {
            $value = $key === 'persistent' ? false : $value;
        });

        $manager = clone $this->app->make('redis'); // a copy keeps the application's custom drivers
        $manager->__construct($this->app, $config['client'] ?? 'phpredis', $config);
        return $manager->resolve($name)->client();
    }

    /**
     * Returns the settings to try. The application may have renewed its login, as with Vault. Another user may also be
     * a tenant, though, whose refusal is no outage.
     *
     * @param array<string, mixed> $original
     * @param array<string, mixed> $current
     * @return list<array<string, mixed>>
     */
    private static function logins(array $original, array $current): array
    {
        return match (true) {
            Arr::except($current, 'password') === Arr::except($original, 'password') => [$current],
            self::share(self::DATABASE, $current, $original) => [$current, $original],
            default => [$original],
        };
    }

    /**
     * Returns the first connection that succeeds, or throws the first error.
     *
     * @param list<array<string, mixed>> $choices
     */
    private static function connectWithAny(#[\SensitiveParameter] array $choices, Closure $connect): object
    {
        $errors = [];
        foreach ($choices as $settings) {
            try {
                return $connect($settings);
            } catch (Exception $error) {
                $errors[] = $error;
            }
        }
        throw $errors[0];
    }

    /**
     * Reports whether two connections may write to a place that is the same in these keys.
     *
     * @param list<string> $keys
     * @param array<string, mixed> $one
     * @param array<string, mixed> $other
     */
    private static function share(array $keys, array $one, array $other): bool
    {
        $places = static function (array $settings) use ($keys): array {
            $write = isset($settings['read']) ? $settings['write'] ?? [] : [];
            $place = static fn (array $server): string => implode(' ', array_map(
                static fn (string $key): string => implode(',', Arr::flatten([($server + $settings)[$key] ?? ''])),
                $keys,
            ));
            return array_map($place, isset($write[0]) ? $write : [$write]);
        };
        return array_intersect($places($one), $places($other)) !== [];
    }

    /** @return array<string, mixed> a connection's settings, with those of its URL */
    private static function parse(#[\SensitiveParameter] mixed $settings): array
    {
        return (new ConfigurationUrlParser())->parseConfiguration($settings);
    }
}
