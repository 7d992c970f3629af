<?php

declare(strict_types=1);

namespace Qserver\Laravel;

use Illuminate\Queue\Connectors\ConnectorInterface;
use InvalidArgumentException;
use Qserver\Client;
use Qserver\Internal\Admin;

/**
 * Validates a connection's configuration, whose values may be strings from the environment.
 *
 * @internal
 */
final class Connector implements ConnectorInterface
{
    private const OPTIONS = [
        'driver', 'url', 'queue', 'lease', 'block_for', 'after_commit', 'defer_signals', 'admin', 'admin_ca', 'horizon',
        'persistent', 'wait_for_stores',
    ];
    /** The Redis driver's options, each with what replaces it if ignoring it could do harm. */
    private const REDIS_OPTIONS = [
        'connection' => '[url] selects the server, and its option prefix separates applications that share one',
        'retry_after' => "[lease] limits the wait for an unreachable worker, and --timeout a job's duration",
        'migration_batch_size' => null,
    ];

    public function __construct(private readonly WorkerListener $worker)
    {
    }

    /** @param array<string, mixed> $config */
    public function connect(#[\SensitiveParameter] array $config): QserverQueue
    {
        foreach (array_diff(array_keys($config), self::OPTIONS, array_keys(self::REDIS_OPTIONS)) as $name) {
            throw new InvalidArgumentException(
                "The qserver connection has no option [$name]. Its options are " . implode(', ', self::OPTIONS) . '.',
            );
        }

        $config = array_filter($config, static fn (mixed $value): bool => $value !== null && $value !== '');
        $option = static fn (string $name, mixed $default, int $filter, string $expected, array $range = []): mixed
            => filter_var($config[$name] ?? $default, $filter, ['options' => $range, 'flags' => FILTER_NULL_ON_FAILURE])
            ?? throw new InvalidArgumentException("The qserver connection's option [$name] must be $expected.");
        $text = static fn (string $name, string $expected): ?string => is_string($config[$name] ?? '')
            ? $config[$name] ?? null
            : throw new InvalidArgumentException("The qserver connection's option [$name] must be $expected.");

        $persistent = $option('persistent', false, FILTER_VALIDATE_BOOL, 'true or false');
        $client = new Client($config['url'] ?? null, $persistent);
        return new QserverQueue(
            $client,
            $this->worker,
            $config['queue'] ?? 'default',
            $option('lease', 30, FILTER_VALIDATE_INT, 'a positive whole number of seconds', ['min_range' => 1]),
            $option('block_for', 1, FILTER_VALIDATE_FLOAT, '0 or more seconds', ['min_range' => 0]),
            $option('after_commit', true, FILTER_VALIDATE_BOOL, 'true or false'),
            $option('defer_signals', false, FILTER_VALIDATE_BOOL, 'true or false'),
            array_filter(array_intersect_key(self::REDIS_OPTIONS, $config)),
            new Admin($client->url, $text('admin', 'an address, such as q1:1978'), $text('admin_ca', 'a file name')),
            $option('horizon', true, FILTER_VALIDATE_BOOL, 'true or false'),
            $option('wait_for_stores', true, FILTER_VALIDATE_BOOL, 'true or false'),
        );
    }
}
