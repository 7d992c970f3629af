<?php

declare(strict_types=1);

namespace Qserver\Laravel;

use Closure;
use Qserver\Client;
use Qserver\Exception\ConnectionException;
use Qserver\Internal\Clock;
use Qserver\Url;

/**
 * Answers Horizon's supervisors, which ask for the queues' sizes in the loop that also handles signals, replaces
 * workers and shows that they are alive. If that loop waited or threw during an outage, Horizon would take the
 * supervisor for dead, and on SIGTERM would kill it and leave its workers running.
 *
 * @internal
 */
final class ReadyCounts
{
    /** Seconds without a request after one has failed, since each may take the URL's timeout. */
    private const PAUSE = 10;

    private readonly Client $client;
    /** @var array<int> by queue */
    private array $last = [];
    private float $pausedUntil = 0;

    /** @param Closure(string): mixed $log */
    public function __construct(Url $url, private readonly Closure $log)
    {
        $this->client = new Client($url->withLimits($url->timeout, 0));
    }

    /** In an outage, returns the last known count, or throws if there is none. */
    public function of(string $queue): int
    {
        if (Clock::now() < $this->pausedUntil && isset($this->last[$queue])) {
            return $this->last[$queue];
        }
        try {
            return $this->last[$queue] = $this->client->counts($queue)->ready;
        } catch (ConnectionException $error) {
            $count = $this->last[$queue] ?? throw $error;
            $this->pausedUntil = Clock::now() + self::PAUSE;
            $effect = 'Horizon gets the last known queue sizes for ' . self::PAUSE . ' seconds';
            ($this->log)("$effect: {$error->getMessage()}");
            return $count;
        }
    }
}
