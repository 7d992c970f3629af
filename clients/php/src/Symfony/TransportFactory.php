<?php

declare(strict_types=1);

namespace Qserver\Symfony;

use Psr\Log\LoggerInterface;
use Qserver\Client;
use Qserver\Consumer;
use Qserver\Internal\Admin;
use Qserver\Internal\Command;
use Qserver\Internal\Host;
use Qserver\Internal\Process;
use Qserver\Internal\Watchdog;
use Symfony\Component\Messenger\Exception\InvalidArgumentException;
use Symfony\Component\Messenger\Transport\Serialization\SerializerInterface;
use Symfony\Component\Messenger\Transport\TransportFactoryInterface;
use Symfony\Component\Messenger\Transport\TransportInterface;

/**
 * @implements TransportFactoryInterface<Transport>
 * @internal
 */
final class TransportFactory implements TransportFactoryInterface
{
    private const OPTIONS = ['queue', 'lease', 'timeout', 'name', 'admin', 'admin_ca', 'persistent', 'wait_for_stores'];

    /** @param list<string|int> $failureTransports their names */
    public function __construct(
        private readonly WorkerListener $worker,
        private readonly ?LoggerInterface $logger,
        private readonly array $failureTransports = [],
    ) {
    }

    /** @param array<mixed> $options */
    public function supports(#[\SensitiveParameter] string $dsn, array $options): bool
    {
        return str_starts_with($dsn, 'qserver://') || str_starts_with($dsn, 'qservers://');
    }

    /** @param array<mixed> $options */
    public function createTransport(
        #[\SensitiveParameter] string $dsn,
        array $options,
        SerializerInterface $serializer,
    ): TransportInterface {
        $options = self::validate($options);
        $queue = Command::queueName($options['queue'] ?? $options['transport_name'] ?? 'messages');
        $log = $this->logger === null ? Host::log(...) : $this->logger->error(...);

        $client = new Client($dsn, filter_var($options['persistent'] ?? false, FILTER_VALIDATE_BOOL));
        $lease = (int) ($options['lease'] ?? 30);
        $consumer = new Consumer(
            $client,
            $lease,
            $options['name'] ?? null,
            $log,
            $this->worker->isStopping(...),
            new Watchdog(isset($options['timeout']) ? (float) $options['timeout'] : null),
        );

        $failures = null;
        if (in_array($options['transport_name'] ?? null, array_map(strval(...), $this->failureTransports), true)) {
            $admin = new Admin($client->url, $options['admin'] ?? null, $options['admin_ca'] ?? null);
            $failures = new FailureQueue($client, $consumer, $admin, $queue, $lease);
        }

        $waits = filter_var($options['wait_for_stores'] ?? true, FILTER_VALIDATE_BOOL);
        $codec = new Codec($serializer);
        return new Transport($client, $consumer, $queue, $codec, $this->worker, $log, $failures, $waits);
    }

    /**
     * @param array<mixed> $options
     * @return array<string> the options that are set
     */
    private static function validate(array $options): array
    {
        $valid = [];
        foreach (array_filter($options, static fn (mixed $value): bool => $value !== null) as $name => $value) {
            $invalid = static fn (string $problem) => new InvalidArgumentException("qserver option \"$name\" $problem");
            if (!in_array($name, [...self::OPTIONS, 'transport_name'], true)) {
                throw $invalid('is not supported; expected one of: ' . implode(', ', self::OPTIONS));
            }
            if (in_array($name, ['lease', 'timeout'], true) && !(is_numeric($value) && $value > 0)) {
                throw $invalid('must be a positive number of seconds');
            }
            $isSwitch = in_array($name, ['persistent', 'wait_for_stores'], true);
            if ($isSwitch && filter_var($value, FILTER_VALIDATE_BOOL, FILTER_NULL_ON_FAILURE) === null) {
                throw $invalid('must be true or false');
            }
            if ($name === 'timeout' && PHP_SAPI === 'cli' && !Process::canFork()) {
                throw $invalid('requires ext-pcntl and ext-posix');
            }
            $valid[$name] = is_scalar($value) ? (string) $value : throw $invalid('must be a string');
        }
        return $valid;
    }
}
