<?php

declare(strict_types=1);

namespace Qserver\Laravel;

use Closure;
use Qserver\Client;
use Qserver\Counts;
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
    private const AUTO_SCALER = 'Laravel\Horizon\AutoScaler';

    private readonly Client $client;
    /** @var array<Counts> by queue */
    private array $last = [];
    private float $pausedUntil = 0;

    /** @param Closure(string): mixed $log */
    public function __construct(Url $url, private readonly Closure $log)
    {
        $this->client = new Client($url->withLimits($url->timeout, 0));
    }

    /**
     * More workers would not help a blocked queue, so the autoscaler sees only its running jobs. The dashboard and the
     * wait alerts need the whole backlog. They all make the same call, so this looks at the stack.
     */
    public function of(string $queue): int
    {
        $counts = $this->read($queue);
        $callers = $counts->blocked ? array_column(debug_backtrace(DEBUG_BACKTRACE_IGNORE_ARGS), 'class') : [];
        return in_array(self::AUTO_SCALER, $callers, true) ? min($counts->ready, $counts->reserved) : $counts->ready;
    }

    /** In an outage, returns the last known counts, or throws if there are none. */
    private function read(string $queue): Counts
    {
        if (Clock::now() < $this->pausedUntil && isset($this->last[$queue])) {
            return $this->last[$queue];
        }
        try {
            return $this->last[$queue] = $this->client->counts($queue);
        } catch (ConnectionException $error) {
            $counts = $this->last[$queue] ?? throw $error;
            $this->pausedUntil = Clock::now() + self::PAUSE;
            $effect = 'Horizon gets the last known queue sizes for ' . self::PAUSE . ' seconds';
            ($this->log)("$effect: {$error->getMessage()}");
            return $counts;
        }
    }
}
