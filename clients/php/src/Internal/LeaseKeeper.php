<?php

declare(strict_types=1);

namespace Qserver\Internal;

use Qserver\Client;
use Qserver\Exception\ConnectionException;
use Qserver\Exception\QserverException;
use Qserver\Job;
use Qserver\Url;

/**
 * Extends a worker's leases from another process, which no job can block. It also enforces the timeout, and fails the
 * job of a worker that died. It connects before the first job and stays connected, as a later login may be refused.
 *
 * @internal
 */
final class LeaseKeeper
{
    /** Begins the reason that is recorded when a timeout kills the worker. */
    public const TIMED_OUT = 'Timeout: the job timed out after';
    /** Answers "connect". The other answer is an exception's class, code and percent-encoded message. */
    public const CONNECTED = 'connected';
    /** Tells the worker to send "connect" before it takes another job. */
    public const DISCONNECTED = 'disconnected';
    /** Precedes the receipt of a job that was canceled. */
    public const CANCELED = 'canceled ';

    private const PING_SECONDS = 1;
    /** The seconds that a worker has to confirm its ack. */
    private const ACK_SECONDS = 0.1;
    private const TICK_MICROSECONDS = 100_000;
    private const BATCH_MICROSECONDS = 5_000;
    // Seconds after a worker's own alarm until the keeper kills the job's subprocesses, and then the worker.
    private const UNBLOCK_AFTER = 1;
    private const KILL_AFTER = 5;

    private readonly Client $client;
    private string $input = '';
    private string $queue = '';
    /** INF while the worker knows that this process is not connected. */
    private float $nextPing = INF;
    private bool $workerStopped = false;
    /** @var array<Job> by receipt */
    private array $jobs = [];
    /** @var array<array{Job, float}> the finished jobs whose ack may be lost, and when to repeat it */
    private array $acks = [];
    /** @var array<float> the time of each job's next extension */
    private array $extensions = [];
    /** @var array<true> the jobs whose cancellation the worker was told of; they are extended until it settles them */
    private array $canceled = [];
    /** @var array<array{float, float, ?float}> when each job's timeout started, its length, and the retry's delay */
    private array $timeouts = [];
    /** @var array<true> the jobs whose subprocesses were killed */
    private array $unblocked = [];

    /** @param resource $channel carries the lines that KeeperProcess writes */
    public function __construct(
        private readonly Url $url,
        private readonly int $lease,
        private readonly Watchdog $watchdog,
        private readonly int $worker,
        private readonly mixed $channel,
    ) {
        // An unresponsive host must leave time to try the next before the lease expires.
        $this->client = new Client($url->withLimits(min($url->timeout, max(1, $lease / 4)), 0));
        stream_set_blocking($channel, false);
    }

    public function run(): void
    {
        $lifeline = $this->watchdog->lifeline === null ? [] : [$this->watchdog->lifeline];
        while ($this->receive()) {
            if ($this->enforceTimeouts()) {
                return;
            }
            if (Process::readable($lifeline, 0) !== []) {
                Process::killTree($this->worker);
                break;
            }

            $this->repeatAcks(Clock::now());
            $this->extendLeases();
            if (Clock::now() >= $this->nextPing) {
                $error = $this->ping();
                if ($error !== null) {
                    $this->reportDisconnection($error);
                }
            }

            usleep(self::BATCH_MICROSECONDS); // so that short jobs do not each wake this process
            Process::readable([$this->channel, ...$lifeline], self::TICK_MICROSECONDS);
        }

        $this->reportDeath();
        $deadline = Clock::now() + $this->lease;
        for ($failures = 1; $this->acks !== [] && Clock::now() < $deadline; Clock::backOff($failures++)) {
            $this->repeatAcks(INF);
        }
    }

    /**
     * Returns whether it killed the worker. PHP handles no signal while it waits for a subprocess, as in shell_exec(),
     * so killing the subprocesses first lets a worker with an alarm time the job out in its own way.
     */
    private function enforceTimeouts(): bool
    {
        foreach ($this->timeouts as $receipt => [$start, $seconds, $delay]) {
            $overdue = Clock::now() - $start - $seconds;
            // Process 1 ignores the kill, so it keeps its job, which would otherwise be retried while still running.
            if ($overdue >= ($this->watchdog->alarm ? self::KILL_AFTER : 0) && $this->worker !== 1) {
                Process::killTree($this->worker);
                $reason = self::TIMED_OUT . " $seconds s";
                $this->fail($this->jobs[$receipt], $reason, $this->watchdog->backoff, delay: $delay);
                return true;
            }

            if ($overdue >= self::UNBLOCK_AFTER && !isset($this->unblocked[$receipt])) {
                $this->unblocked[$receipt] = true;
                array_map(Process::killTree(...), Process::children($this->worker));
            }
        }
        return false;
    }

    /** Applies the worker's messages, and returns whether it is alive. */
    private function receive(): bool
    {
        $state = Process::state($this->worker); // its subprocesses can keep the channel open
        $lines = explode("\n", $this->input . stream_get_contents($this->channel));
        $this->input = array_pop($lines);

        foreach ($lines as $line) {
            if (str_starts_with($line, 'connect ')) {
                $this->connect(substr($line, strlen('connect ')));
                continue;
            }

            $fields = explode(' ', $line);
            [$event, $receipt, $time] = $fields;
            unset($this->timeouts[$receipt], $this->unblocked[$receipt]);
            if ($event === 'hold') {
                [, , , $queue, $id, $attempt] = $fields;
                $this->jobs[$receipt] = new Job('', $queue, (int) $id, $receipt, (int) $attempt);
                $this->extensions[$receipt] = (float) $time + $this->lease / 3;
            } elseif ($event === 'time' && isset($this->jobs[$receipt])) {
                [, , , $seconds, $delay] = $fields;
                $this->timeouts[$receipt] = [(float) $time, (float) $seconds, $delay === '' ? null : (float) $delay];
            } elseif ($event === 'ack' && isset($this->jobs[$receipt])) {
                $this->acks[$receipt] = [$this->jobs[$receipt], (float) $time + self::ACK_SECONDS];
                unset($this->jobs[$receipt], $this->extensions[$receipt]);
            } elseif ($event === 'forget') {
                unset($this->jobs[$receipt], $this->extensions[$receipt], $this->acks[$receipt]);
                unset($this->canceled[$receipt]);
            }
        }

        $wasStopped = $this->workerStopped;
        $this->workerStopped = $state === 'stopped' && $this->jobs !== [];
        if ($this->workerStopped && !$wasStopped) {
            Host::log("worker process $this->worker is stopped, so its leases are not extended");
        }
        return $state !== 'ended' && !feof($this->channel);
    }

    private function connect(string $queue): void
    {
        $this->queue = $queue;
        $this->nextPing = INF;
        $error = $this->ping();
        $this->tell($error === null ? self::CONNECTED : implode(' ', [
            $error::class,
            $error->getCode(),
            rawurlencode(($error->getPrevious() ?? $error)->getMessage()),
        ]));
    }

    private function ping(): ?QserverException
    {
        try {
            $this->client->ping($this->queue);
            $this->nextPing = Clock::now() + self::PING_SECONDS;
            return null;
        } catch (QserverException $error) {
            return $error;
        }
    }

    private function reportDisconnection(QserverException $error): void
    {
        if ($this->nextPing === INF) {
            return;
        }
        $this->nextPing = INF;
        $this->tell(self::DISCONNECTED);
        if ($this->jobs !== []) { // otherwise, the worker is free to report it
            Host::log('cannot extend leases, retrying: ' . ($error->getPrevious() ?? $error)->getMessage());
        }
    }

    private function tell(string $line): void
    {
        @fwrite($this->channel, "$line\n");
    }

    private function repeatAcks(float $dueBy): void
    {
        foreach ($this->acks as $receipt => [$job, $due]) {
            if ($due > $dueBy) {
                continue;
            }

            try {
                $this->client->ack($job);
                unset($this->acks[$receipt]);
            } catch (QserverException $error) {
                $this->reportDisconnection($error);
                $this->acks[$receipt] = [$job, Clock::now() + min(1, $this->lease / 10)];
            }
        }
    }

    /** The worker logs a lost lease when it settles the job; here it looks the same as a concurrent ack. */
    private function extendLeases(): void
    {
        foreach ($this->extensions as $receipt => $due) {
            $now = Clock::now();
            if ($now < $due || $this->workerStopped) {
                continue;
            }

            try {
                $lease = $this->client->renew($this->jobs[$receipt], $this->lease);
                $this->extensions[$receipt] = $lease === Lease::LOST ? INF : $now + $this->lease / 3;
                if ($lease === Lease::CANCELED && !isset($this->canceled[$receipt])) {
                    $this->canceled[$receipt] = true;
                    $this->tell(self::CANCELED . $receipt);
                }
            } catch (QserverException $error) {
                $this->reportDisconnection($error);
                $this->extensions[$receipt] = Clock::now() + min(1, $this->lease / 10);
                return;
            }
        }
    }

    /** Of several jobs, none can be blamed: their leases expire, and the server treats them as suspects. */
    private function reportDeath(): void
    {
        $this->receive();
        if (count($this->jobs) === 1) {
            $job = reset($this->jobs);
            // Like an expired lease, the first attempt waits only for the queue's backoff. Later ones must not spin.
            $backoff = $job->attempt === 1 ? 0 : $this->watchdog->backoff;
            $this->fail($job, 'WorkerLost: the worker process was killed or crashed', $backoff, keepPosition: true);
        }
    }

    private function fail(
        Job $job,
        string $reason,
        ?float $backoff,
        bool $keepPosition = false,
        ?float $delay = null,
    ): void {
        $interrupted = $this->watchdog->deadline?->hasPassed();
        $reason = $interrupted ? Deadline::INTERRUPTED : $reason;
        $deadline = Clock::now() + min($this->url->retry, $this->lease);
        for ($failures = 1;; Clock::backOff($failures++)) {
            try {
                $interrupted
                    ? $this->client->requeue($job)
                    : $this->client->fail($job, $reason, $delay, $backoff, $keepPosition);
                break;
            } catch (QserverException $error) {
                if (!$error instanceof ConnectionException || Clock::now() >= $deadline) {
                    $reason .= " (not recorded: {$error->getMessage()})";
                    break;
                }
            }
        }
        Host::log("$job->queue: message $job->id: $reason");
    }
}
