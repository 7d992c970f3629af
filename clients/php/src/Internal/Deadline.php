<?php

declare(strict_types=1);

namespace Qserver\Internal;

/**
 * A worker's shutdown deadline. The main process keeps the time, and announces it to those that it has forked.
 *
 * @internal
 */
final class Deadline
{
    public const INTERRUPTED = 'interrupted by the shutdown, and goes back without using an attempt';

    /** Seconds. A wrapper may pass on a Ctrl-C that has already arrived. */
    private const REPEAT = 0.5;

    private float $time = INF;
    private float $firstSignal = INF;
    /** @var array{resource, resource} the announcement stays unread in the second, where every process finds it */
    private readonly array $sockets;

    public function __construct(private readonly ?float $timeout)
    {
        $this->sockets = Process::socketPair();
        stream_set_blocking($this->sockets[1], false);
    }

    public function noteSignal(): void
    {
        $this->firstSignal = min($this->firstSignal, Clock::now());
        $this->endWithin(Clock::now() - $this->firstSignal > self::REPEAT ? 0 : $this->timeout);
    }

    /** The main process calls it while it stops. Returns the seconds since the deadline, which are negative before. */
    public function advance(): float
    {
        $this->endWithin($this->timeout);
        $overdue = Clock::now() - $this->time;
        if ($overdue >= 0 && !$this->hasPassed()) {
            fwrite($this->sockets[0], '!');
        }
        return $overdue;
    }

    /** @phpstan-impure */
    public function hasPassed(): bool
    {
        return stream_socket_recvfrom($this->sockets[1], 1, STREAM_PEEK) === '!';
    }

    private function endWithin(?float $seconds): void
    {
        $this->time = min($this->time, Clock::now() + ($seconds ?? INF));
    }
}
