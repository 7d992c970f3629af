<?php

declare(strict_types=1);

namespace Qserver\Laravel;

use Illuminate\Contracts\Container\Container;
use Qserver\Consumer;
use Qserver\Internal\RedisOutage;
use Qserver\Job;
use Throwable;

/**
 * Waits for the Redis in which Laravel's own driver would keep the queue.
 *
 * @internal
 */
final class RedisProbe
{
    /** @param ?int $timeout the job's, in seconds. It limits each check, which may hang like the job's own requests */
    public function __construct(
        private readonly Container $app,
        private readonly Consumer $consumer,
        private readonly Job $job,
        private readonly ?int $timeout,
    ) {
    }

    public function waitOutOutage(): void
    {
        $stopping = $this->app->make(WorkerListener::class)->isStopping(...);
        $log = fn (string $message): mixed => $this->app->make('log')->warning("qserver: $message");
        if (!RedisOutage::waitOut($this->isDown(...), $stopping, $log)) {
            return;
        }

        // Each connection that the outage has broken would fail one more job.
        $redis = $this->app->make('redis');
        foreach (array_keys($redis->connections() ?? []) as $name) {
            $redis->purge($name);
        }
    }

    private function isDown(): bool
    {
        if (!$this->app->resolved('redis')) { // the job has used a client of its own
            return false;
        }

        $name = $this->app->make('config')->get('queue.connections.redis.connection');
        $this->consumer->startTimeout($this->job, $this->timeout);
        try {
            $this->app->make('redis')->resolve($name)->exists('qserver-probe');
            return false;
        } catch (Throwable $error) { // also if no such connection is configured
            return RedisOutage::mayHaveCaused($error) && !RedisOutage::isRefusal($error);
        } finally {
            $this->consumer->cancelTimeout($this->job);
        }
    }
}
