<?php

declare(strict_types=1);

namespace Qserver\Laravel;

use Illuminate\Contracts\Container\Container;
use Illuminate\Contracts\Debug\ExceptionHandler;
use Qserver\Internal\Clock;
use Throwable;

/**
 * Raises the events with which Horizon's Redis driver reports jobs. They feed Horizon's job lists and its run times,
 * without which it can neither balance queues nor estimate a wait.
 *
 * @internal
 */
final class HorizonRecorder
{
    private const PAYLOAD = 'Laravel\Horizon\JobPayload';
    private const EVENTS = 'Laravel\Horizon\Events\\';
    private const STOPWATCH = 'Laravel\Horizon\Stopwatch';
    /** Matches the exception classes of PhpRedis, Predis and Relay. */
    private const REDIS_ERROR = '/^(Redis|Predis|Relay)/';
    /** Seconds without events after one has failed, so that an unreachable Redis does not delay every job. */
    private const PAUSE = 10;

    private float $pausedUntil = 0;
    /** Whether Horizon stores a job on the event JobPending. Older versions do so on JobPushed. */
    private readonly bool $hasPending;

    private function __construct(private readonly Container $app, private readonly string $connection)
    {
        $this->hasPending = class_exists(self::EVENTS . 'JobPending');
    }

    /** Returns null unless one of Horizon's supervisors uses the connection, in any environment. */
    public static function for(Container $app, string $connection): ?self
    {
        $config = class_exists(self::PAYLOAD) ? $app->make('config')->get('horizon') : [];
        foreach ([$config['defaults'] ?? [], ...$config['environments'] ?? []] as $supervisors) {
            if (in_array($connection, array_column($supervisors, 'connection'), true)) {
                return new self($app, $connection);
            }
        }
        return null;
    }

    /** Adds Horizon's fields, such as the job's tags. */
    public function prepare(string $payload, mixed $job): string
    {
        return self::isIdentified($payload) ? (new (self::PAYLOAD)($payload))->prepare($job)->value : $payload;
    }

    /** Horizon must store the job first, or it would mark a quick one as pending after it has completed. */
    public function enqueueing(string $queue, string $payload): void
    {
        $this->raise($this->hasPending ? 'JobPending' : 'JobPushed', $queue, $payload);
    }

    public function enqueued(string $queue, string $payload): void
    {
        if ($this->hasPending) {
            $this->raise('JobPushed', $queue, $payload);
        }
    }

    public function reserved(QserverJob $job): void
    {
        $this->raise('JobReserved', $job->getQueue(), self::payloadOf($job));
    }

    public function settled(QserverJob $job, int $delay): void
    {
        $job->isDeleted() && !$job->isReleased()
            ? $this->raise('JobDeleted', $job->getQueue(), self::payloadOf($job), before: [$job])
            : $this->raise('JobReleased', $job->getQueue(), self::payloadOf($job), after: [$delay]);
        // After a failure, Horizon looks for the timer under getJobId(), so a worker would keep it for ever.
        if ($this->app->resolved(self::STOPWATCH)) {
            $this->app->make(self::STOPWATCH)->forget((string) $job->uuid());
        }
    }

    public function failed(QserverJob $job, Throwable $error): void
    {
        $this->raise('JobFailed', $job->getQueue(), self::payloadOf($job), before: [$error, $job]);
    }

    /**
     * @param list<mixed> $before the event's arguments before the payload
     * @param list<mixed> $after
     */
    private function raise(string $name, string $queue, string $payload, array $before = [], array $after = []): void
    {
        if (Clock::now() < $this->pausedUntil || !self::isIdentified($payload)) {
            return;
        }

        try {
            $event = new (self::EVENTS . $name)(...[...$before, $payload, ...$after]);
            $this->app->make('events')->dispatch($event->connection($this->connection)->queue($queue));
        } catch (Throwable $error) { // the job itself does not depend on Horizon
            if (!preg_match(self::REDIS_ERROR, $error::class)) {
                $this->app->make(ExceptionHandler::class)->report($error);
                return;
            }

            $this->pausedUntil = Clock::now() + self::PAUSE;
            $effect = 'this process reports no jobs to Horizon for ' . self::PAUSE . ' seconds';
            $this->app->make('log')->warning("qserver: $effect: {$error->getMessage()}");
        }
    }

    /** The job may have been enqueued without Horizon. */
    private static function payloadOf(QserverJob $job): string
    {
        return (string) json_encode(['attempts' => $job->attempts()] + $job->payload() + ['tags' => []]);
    }

    /** Horizon needs a job's UUID and name, which a raw payload may lack. */
    private static function isIdentified(string $payload): bool
    {
        $fields = json_decode($payload, true);
        return isset($fields['uuid'], $fields['displayName']);
    }
}
