<?php

declare(strict_types=1);

namespace Qserver;

use Closure;
use InvalidArgumentException;
use Qserver\Exception\PermanentException;
use Qserver\Exception\QserverException;
use Qserver\Exception\RetryLaterException;
use Qserver\Internal\Command;
use Qserver\Internal\Deadline;
use Qserver\Internal\Host;
use Qserver\Internal\LeaseWatch;
use Qserver\Internal\Process;
use Qserver\Internal\Reason;
use Qserver\Internal\ReturnedWork;
use Qserver\Internal\Supervisor;
use Qserver\Internal\Watchdog;
use Throwable;

/**
 * Runs jobs until SIGTERM or SIGINT. A job is acked when its handler returns. In any other case it fails, unless the
 * handler throws a RetryLaterException.
 */
final class Worker
{
    /** @var Closure(string): mixed */
    private readonly Closure $log;
    /** @var ?Closure(string): mixed */
    private readonly ?Closure $info;
    /** Only jobs in child processes have one. */
    private ?Deadline $deadline = null;
    private bool $stopped = false;
    private bool $ranJob = false;

    /**
     * @param list<string> $queues in priority order
     * @param int $concurrency the number of processes that run jobs
     * @param int $lease seconds; extended while a job runs
     * @param ?float $timeout seconds after which a job fails and its process is killed
     * @param ?float $backoff the first retry delay in seconds, overriding the queue's
     * @param ?string $name shown on the dashboard; the default is HOST:PID
     * @param ?Closure(string): mixed $log gets failures and warnings; the default is error_log()
     * @param ?Closure(string): mixed $info gets the start line; the default is error_log(), unless $log is given
     * @param ?float $shutdownTimeout seconds that jobs may go on after a stop signal. Then, or at a second signal,
     *     Job::isLost() turns true. A job that does not succeed within five more seconds is released, using no attempt
     */
    public function __construct(
        private readonly Client $client,
        private readonly array $queues,
        private readonly int $concurrency = 1,
        private readonly int $lease = 30,
        private readonly ?float $timeout = null,
        private readonly ?float $backoff = null,
        private readonly ?string $name = null,
        ?Closure $log = null,
        ?Closure $info = null,
        private readonly ?float $shutdownTimeout = null,
    ) {
        $problem = match (true) {
            array_map(Command::queueName(...), $queues) === [] => 'a worker needs at least one queue',
            $concurrency < 1 => 'the concurrency must be at least 1',
            $lease < 1 => 'the lease must be at least 1 second',
            ($timeout ?? 1) <= 0 => 'the timeout must be positive',
            ($shutdownTimeout ?? 0) < 0 => 'the shutdown timeout must not be negative',
            ($backoff ?? 0) < 0 => 'the backoff must not be negative',
            default => null,
        };
        if ($problem !== null) {
            throw new InvalidArgumentException($problem);
        }

        if (!Process::canFork()) {
            throw new QserverException('the worker requires ext-pcntl and ext-posix');
        }

        $this->log = $log ?? Host::log(...);
        // The start line precedes the forks. If $log connected for it, all children would share that connection.
        $this->info = $info ?? ($log === null ? $this->log : null);
    }

    /**
     * Runs jobs in child processes, and replaces any that exits. Open database connections only inside the children.
     *
     * @param callable(Job): mixed $handler
     */
    public function run(callable $handler): void
    {
        $this->runWithFactory(static fn (): callable => $handler);
    }

    /**
     * Like run(), but each child process creates its own handler.
     *
     * @param Closure(): (callable(Job): mixed) $factory
     */
    public function runWithFactory(Closure $factory): void
    {
        $name = $this->name ?? Host::processName();
        $work = function (Closure $stopping, $lifeline) use ($factory, $name): void {
            $this->ranJob = false;
            try {
                $this->loop($factory(), $stopping, $name, $lifeline);
            } catch (Throwable $error) {
                // Unless a job has caused it, the next process meets it too, and ends the worker.
                if (!$this->ranJob) {
                    throw $error;
                }
                ($this->log)('replacing worker process ' . Host::pid() . ' after ' . Reason::of($error));
            }
        };
        $deadline = new Deadline($this->shutdownTimeout);
        $this->start($deadline);
        (new Supervisor($work, $this->isStopped(...), $this->log, $this->lease, $deadline))->run($this->concurrency);
    }

    /**
     * Runs one job at a time in this process, which exit(), a fatal error or a timeout therefore ends. Stop
     * signals are deferred during a job, unless it calls Signals::unblock().
     *
     * @param callable(Job): mixed $handler
     * @param ?Closure(): bool $until an additional reason to stop
     * @param bool $untilIsFlag $until only reads a variable, so it may run before an ack, which saves a round trip
     */
    public function runInProcess(callable $handler, ?Closure $until = null, bool $untilIsFlag = false): void
    {
        if ($this->shutdownTimeout !== null) {
            throw new InvalidArgumentException('a shutdown timeout needs run(), because runInProcess() defers signals');
        }

        $stopping = fn (): bool => $this->isStopped() || ($until !== null && $until());
        $this->start(null);
        $deferring = static fn (Job $job) => Signals::defer(static fn () => ReturnedWork::finish($handler($job)));
        $this->loop($deferring, $stopping, $this->name, null, ackAlone: $until !== null && !$untilIsFlag);
    }

    /**
     * @param callable(Job): mixed $handler
     * @param Closure(): bool $stopping
     * @param ?resource $lifeline
     * @param bool $ackAlone $stopping runs the application's code, which belongs between an ack and the next get
     */
    private function loop(callable $handler, Closure $stopping, ?string $name, $lifeline, bool $ackAlone = false): void
    {
        $watchdog = new Watchdog($this->timeout, $this->backoff, $lifeline, deadline: $this->deadline);
        $consumer = new Consumer($this->client, $this->lease, $name, $this->log, $stopping, $watchdog);
        $release = function (Job $job) use ($consumer): void {
            ($this->log)("$job->queue: message $job->id: " . Deadline::INTERRUPTED);
            $consumer->requeue($job);
        };
        $fail = function (Job $job, string $reason, bool $permanent = false) use ($consumer, $release): void {
            if ($this->deadline?->hasPassed()) {
                $release($job);
                return;
            }

            $consumer->cancelTimeout($job);
            if (!$consumer->askCanceled($job, limit: 1)) { // an outage must not hold back the log
                ($this->log)("$reason\n$job->queue: message $job->id failed in attempt $job->attempt");
            }
            $permanent ? $consumer->bury($job, $reason) : $consumer->fail($job, $reason, backoff: $this->backoff);
        };
        $consumer->onExit($fail);

        $pid = Host::pid();
        $next = null;
        while ($next !== null || !$stopping()) {
            $job = $next ?? $consumer->reserve($this->queues, 1);
            $next = null;
            if ($job === null) {
                continue;
            }

            $this->ranJob = true;
            $error = $delay = null;
            $permanent = false;
            try {
                ReturnedWork::finish($handler($job));
            } catch (Throwable $thrown) {
                $permanent = $thrown instanceof PermanentException;
                $delay = $thrown instanceof RetryLaterException ? $thrown->delay ?? null : null;
                $onlyWraps = $permanent && $thrown->getMessage() === '';
                $error = Reason::of($onlyWraps ? $thrown->getPrevious() ?? $thrown : $thrown);
            }
            if ($pid !== Host::pid()) { // a child that the job forked must neither settle it nor become a worker
                if ($error !== null) {
                    ($this->log)($error);
                }
                exit($error === null ? 0 : 1);
            }

            if ($delay !== null) {
                $consumer->requeue($job, $delay);
            } elseif ($error !== null) {
                $fail($job, $error, $permanent);
            } elseif (LeaseWatch::foundInterrupted($job)) {
                $release($job);
            } elseif ($ackAlone) {
                $consumer->ack($job);
            } else {
                $next = $consumer->ackAndReserve($job, $this->queues);
            }
        }

        $consumer->close();
    }

    /** Traps the stop signals, and logs the start. */
    private function start(?Deadline $deadline): void
    {
        $this->deadline = $deadline;
        $this->stopped = false;
        pcntl_async_signals(true);
        foreach ([SIGTERM, SIGINT] as $signal) {
            pcntl_signal($signal, function (): void {
                $this->stopped = true;
                $this->deadline?->noteSignal();
            });
        }

        $url = $this->client->url;
        $queues = implode(',', $this->queues) . ($url->prefix === '' ? '' : " (prefix $url->prefix)");
        $this->info?->__invoke('worker starting: server ' . implode(',', $url->hosts) . ", queues $queues");
    }

    private function isStopped(): bool
    {
        pcntl_signal_dispatch();
        return $this->stopped;
    }
}
