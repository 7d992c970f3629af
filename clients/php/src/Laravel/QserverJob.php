<?php

declare(strict_types=1);

namespace Qserver\Laravel;

use Closure;
use Exception;
use Illuminate\Container\Container;
use Illuminate\Contracts\Queue\Job as JobContract;
use Illuminate\Queue\Failed\NullFailedJobProvider;
use Illuminate\Queue\Jobs\Job;
use Illuminate\Queue\Jobs\JobName;
use Illuminate\Queue\ManuallyFailedException;
use Illuminate\Queue\MaxAttemptsExceededException;
use Illuminate\Queue\TimeoutExceededException;
use Qserver\Consumer;
use Qserver\Exception\JobCanceledException;
use Qserver\Exception\QserverException;
use Qserver\Internal\Clock;
use Qserver\Internal\LeaseKeeper;
use Qserver\Internal\LeaseWatch;
use Qserver\Internal\Outage\Blame;
use Qserver\Internal\Outage\GiveBack;
use Qserver\Internal\Outage\Guard;
use Qserver\Job as Delivery;
use Qserver\Signals;
use ReflectionProperty;
use Throwable;

/** A reserved job. Only the first call that settles it reaches the server. */
final class QserverJob extends Job implements JobContract
{
    private const INTERRUPTIBLE = 'Illuminate\Contracts\Queue\Interruptible';
    /** The error that replaces the note of a job that has had no other. */
    private const RELEASED = 'released';

    private readonly mixed $decoded;
    private bool $running = false;
    /** A worker has popped the job, and its handler has not started. If it is deleted now, it was skipped. */
    private bool $awaitsStart = false;
    private bool $poppedByWorker = false;
    private bool $handlerReturned = false;
    private bool $settled = false;
    /** The server has confirmed the request that settled the job, so the reservation was not lost. */
    private bool $confirmed = false;
    private bool $failing = false;
    private bool $ackDeferred = false;
    private bool $endedAsCanceled = false;
    private ?Throwable $exception = null;
    /** What the handler threw, even if a middleware has caught it. */
    private ?Throwable $handlerError = null;
    private ?Throwable $hookError = null;
    /** Null unless a worker has popped the job, and the connection waits for stores. */
    private ?Guard $guard = null;
    /** The failure for which the stores were last checked, which passes through several methods. */
    private ?Throwable $checkedFailure = null;
    /** The job has failed while a store was down. It counts as released, and returns to its queue once it has ended. */
    private bool $excused = false;
    /** The note and the delay with which an excused job returns. */
    private ?GiveBack $giveBack = null;
    /** The --backoff of the worker that has popped the job. */
    private string $workerBackoff = '';
    /** When the worker's alarm is due. */
    private float $timesOutAt = INF;

    /** @internal */
    public function __construct(
        Container $container,
        private readonly QserverQueue $connection,
        private readonly Consumer $consumer,
        public readonly Delivery $delivery,
        string $queue,
        ?string $connectionName,
        private readonly bool $deferSignals,
        private readonly ?HorizonRecorder $horizon,
    ) {
        $this->container = $container;
        $this->connectionName = $connectionName;
        $this->queue = $queue;
        $this->decoded = json_decode($delivery->body, true);
    }

    public function getJobId(): string
    {
        return (string) $this->delivery->id;
    }

    public function getRawBody(): string
    {
        return $this->delivery->body;
    }

    /** The payload has the attempts of an earlier message, if this is its copy. */
    public function attempts(): int
    {
        return $this->delivery->attempt + (int) ($this->decoded['attempts'] ?? 0);
    }

    /** @return array<string, mixed> */
    public function payload(): array
    {
        return $this->decoded;
    }

    /** The parent falls back to the payload's initial delay, which would override --backoff and the queue's setting. */
    public function backoff(): mixed
    {
        return $this->decoded['backoff'] ?? null;
    }

    /** The worker must not count the exception of an excused job. It counts a timeout before it reports one. */
    public function maxExceptions(): mixed
    {
        $hasTimedOut = $this->running && !$this->settled && Clock::now() >= $this->timesOutAt;
        $isExcused = $hasTimedOut ? $this->isExcusedFor(TimeoutExceededException::forJob($this)) : $this->excused;
        return $isExcused ? null : parent::maxExceptions();
    }

    /** Reports whether the job was canceled or has lost its lease. After true, the handler can simply return. */
    public function isLost(): bool
    {
        return $this->delivery->isLost();
    }

    /** A job that has stopped early must neither continue its chain nor count as a success of its batch. */
    public function isReleased(): bool
    {
        return parent::isReleased() || $this->hasGivenUp();
    }

    public function fire(): void
    {
        if ($this->shouldFailOnTimeout() && $this->wasKilledByTimeout()) {
            $error = TimeoutExceededException::forJob($this);
            $this->fail($error);
            throw $error; // as the worker does for a job that has no attempts left
        }

        $command = $this->decoded['data']['commandName'] ?? null;
        $this->running = true;
        $this->backUpTimeout();
        $run = function (): void {
            try {
                parent::fire();
            } catch (Throwable $error) {
                $this->endIfCanceled($error) or throw $error;
            } finally {
                $this->running = false;
                $this->sendDeferredAck(); // before a deferred signal can end the process
                if ($this->hasGivenUp()) {
                    $this->release();
                }
                $this->endIfFoundCanceled();
                $this->replyIfCanceled();
                if ($this->instance instanceof ObservedHandler) {
                    $this->instance->command = null;
                }
            }
        };

        try {
            if ($this->deferSignals && !is_a($command, self::INTERRUPTIBLE, true)) {
                Signals::defer($run);
            } else {
                $run();
            }
        } catch (Throwable $error) {
            // The worker would exit if it saw the message of a lost connection.
            throw $this->isExcusedFor($error)
                ? new QserverException("{$this->resolveName()} was given back, because a store was down", 0, $error)
                : $error;
        } finally {
            $this->sitOutOutage();
        }
    }

    public function delete(): void
    {
        if ($this->excused) {
            return;
        }

        parent::delete();
        if ($this->failing || $this->ackDeferred) {
            return;
        }
        if ($this->running && !$this->hasFailed() && ($this->delivery->groupLimit ?? 'none') !== 'none') {
            $this->deferAck();
        } else {
            $this->settle(function (): bool {
                if ($this->hasFailed()) {
                    return $this->consumer->bury($this->delivery, 'ManuallyFailed: the job called markAsFailed()');
                }

                // The handler may yet call release(). If the ack's reply is lost, the reservation only seems to be.
                $wasHeld = $this->running && !$this->handlerReturned && $this->consumer->stillHolds($this->delivery);
                return $this->ack() || $wasHeld;
            });
        }
    }

    public function release(mixed $delay = 0): void
    {
        if ($this->excused || ($this->exception !== null && $this->isExcusedFor($this->exception))) {
            $this->sitOutOutage();
            return;
        }

        if ($this->confirmed && $this->isDeleted() && !$this->isReleased()) {
            $this->enqueueCopy($delay);
        }
        parent::release($delay);
        $seconds = $this->secondsUntil($delay);
        $this->settle(fn (): bool => match (true) {
            $this->delivery->lastAttempt => $this->retryPastLimit($this->exception, $seconds),
            $this->exception === null => $this->releaseWithoutFailure($seconds),
            $seconds > 0 || $this->backoff() !== null
                => $this->consumer->fail($this->delivery, $this->exception, $seconds),
            default => $this->consumer->fail($this->delivery, $this->exception, backoff: 0), // the queue's, if any
        }, $seconds);
    }

    /**
     * Acks the job as failed once it is in Laravel's failed job store. If there is none, or it refuses the job, the job
     * becomes a dead letter instead. With a copy in both places, queue:retry and a redrive would each run it.
     */
    public function fail(mixed $e = null): void
    {
        if ($this->isDeleted()) {
            parent::fail($e);
            return;
        }
        if ($this->endIfCanceled($e instanceof Throwable ? $e : null)) {
            return;
        }

        if ($this->isExcusedFor($e instanceof Throwable ? $e : null)) {
            $e instanceof TimeoutExceededException ? $this->giveBack() : $this->sitOutOutage();
            return;
        }

        $this->failing = true;
        $guard = $this->awaitsStart ? $this->guard : null; // a job that has not run can fail after the outage instead
        $stored = !$this->container->make('queue.failer') instanceof NullFailedJobProvider;
        try {
            if ($e instanceof TimeoutExceededException) {
                $this->consumer->cancelTimeout($this->delivery); // the alarm works, and failed() may take its time
                Transactions::rollBack($this->container); // the worker's death would discard the failed job with them
            } elseif ($e instanceof MaxAttemptsExceededException) {
                $this->addLastFailure($e);
            }
            parent::fail($e);
        } catch (Throwable $error) {
            $stored = $stored && $error === $this->hookError; // otherwise a JobFailed listener threw
            if ($guard !== null && !$stored) {
                $this->giveBack = $this->withoutTimeout(fn () => $guard->excuse($this->delivery, $this->hookError));
                $this->giveBack and $this->giveBack();
            }
            throw $this->guard === null || Blame::of($error) === null // as in fire(), the worker must not exit
                ? $error
                : new QserverException("{$this->resolveName()} has failed, and then a store was down", 0, $error);
        } finally {
            $reason = $e ?? 'ManuallyFailed: the job called fail()';
            $this->settle(fn (): bool => $stored
                ? $this->consumer->ackFailed($this->delivery, $reason)
                : $this->consumer->bury($this->delivery, $reason));
            $this->horizon?->failed($this, $e instanceof Throwable ? $e : new ManuallyFailedException());
        }
    }

    /** @internal */
    public function isValid(): bool
    {
        return self::isPayload($this->decoded);
    }

    /** @internal */
    public static function isPayload(mixed $decoded): bool
    {
        return is_string($decoded['job'] ?? null) && array_key_exists('data', $decoded);
    }

    /** @internal */
    public function isRunning(): bool
    {
        return $this->running;
    }

    /** @internal */
    public function notePopByWorker(string $backoff): void
    {
        $this->workerBackoff = $backoff;
        $this->poppedByWorker = true;
        $this->awaitsStart = true;
        $this->guard = $this->connection->guard();
    }

    /** @internal */
    public function noteStart(): void
    {
        $this->awaitsStart = false;
        $this->handlerError = null; // a middleware may call the handler again
        if ($this->excused && !$this->settled) {
            $this->excused = $this->released = false;
        }
    }

    /** @internal */
    public function noteReturn(): void
    {
        $this->handlerReturned = true;
    }

    /** @internal */
    public function hasReturned(): bool
    {
        return $this->handlerReturned;
    }

    /**
     * Reports an error that has come after the job's work, and pauses the worker if a store is down.
     *
     * @internal
     */
    public function finishDespite(Throwable $error): void
    {
        rescue(static fn () => report($error), report: false);
        $this->failing or $this->blamesStore($error);
    }

    /**
     * Returns the message's job key, if it stands for a unique lock.
     *
     * @internal
     */
    public function lockKey(): ?string
    {
        return JobLock::isKey($this->delivery->key) ? $this->delivery->key : null;
    }

    /**
     * Returns how long the handler can run at most, with a minute to spare, or 0 if it has no timeout.
     *
     * @internal
     */
    public function secondsUntilKilled(): int
    {
        return $this->timesOutAt === INF ? 0 : (int) ($this->timesOutAt - Clock::now()) + 60;
    }

    /**
     * Makes Laravel skip the steps that follow a success, if the job is known to be canceled.
     *
     * @internal
     */
    public function withholdSuccessIfCanceled(): void
    {
        $this->released = $this->released || $this->consumer->foundCanceled($this->delivery);
    }

    /** @internal */
    public function noteHandlerError(Throwable $error): void
    {
        $this->handlerError = $error;
        $this->isExcusedFor($error); // before a middleware can release, fail or delete the job
    }

    /**
     * Acks a job whose handler has returned, and enqueues its follow-up, if an outage has caused the error. After
     * false, the error is the job's like any other.
     *
     * @internal
     */
    public function finishWith(FollowUp $followUp, Throwable $error): bool
    {
        if ($this->guard === null || $this->hasFailed() || $this->isReleased()) {
            return false;
        }

        $isFollowUp = ($this->decoded['data']['commandName'] ?? null) === FollowUp::class;
        if ($isFollowUp && !$followUp->hasAdvanced) { // it can simply run again
            return false;
        }

        if (!$this->blamesStore($error) && !$isFollowUp) {
            return false;
        }

        try {
            $this->withoutTimeout(fn () => $this->enqueueFollowUp($followUp));
        } catch (QserverException $refusal) {
            $cause = "its follow-up was refused: {$refusal->getMessage()}";
            if (!$followUp->hasAdvanced) {
                $this->connection->warnOnce("{$this->resolveName()} must run again, because $cause");
                return false;
            }

            $reason = "{$this->resolveName()} is a dead letter, because $cause; "
                . 'retrying it continues its chain again, or counts it twice in its batch';
            $this->connection->warnOnce($reason);
            $this->settle(fn (): bool => $this->consumer->bury($this->delivery, "FollowUpRefused: $reason"));
        }
        $this->delete();
        return true;
    }

    /**
     * Settles a job whose worker is about to kill itself. A store that hangs may be to blame.
     *
     * @internal
     */
    public function abandonAfterTimeout(): void
    {
        if (!($this->container->make('queue.worker')::$killOnTimeout ?? true)) { // it throws into the handler instead
            $this->consumer->cancelTimeout($this->delivery);
            return;
        }

        $this->running = false; // the handler never resumes
        $timeout = TimeoutExceededException::forJob($this);
        if ($this->endIfCanceled($timeout)) {
            $this->replyIfCanceled();
            return;
        }

        if (!$this->settled && $this->isExcusedFor($timeout)) {
            $this->giveBack();
        }

        // A timeout kills the worker, so only a job with a limit of its own may outlast the queue's.
        $reason = "Timeout: {$this->resolveName()} has timed out";
        $hasLimit = $this->retryUntil() || $this->maxTries() || parent::maxExceptions();
        if ($this->delivery->lastAttempt && $hasLimit && !$this->ackDeferred) {
            $delay = $this->retryDelay() ?? 0;
            $this->settle(fn (): bool => $this->retryPastLimit($reason, $delay), $delay);
        }
        $this->abandon($reason);
    }

    /**
     * Supplies the reason for the release that follows.
     *
     * @internal
     */
    public function noteException(Throwable $exception): void
    {
        $this->exception = $exception;
    }

    /**
     * Records a failed attempt that Laravel would leave to expire.
     *
     * @internal
     */
    public function abandon(string $reason): void
    {
        $this->sendDeferredAck();
        $delay = $this->retryDelay();
        $this->settle(fn (): bool => $this->consumer->fail($this->delivery, $reason, $delay), $delay ?? 0);
    }

    /**
     * Once the job has ended, gives it back if it is excused, and holds up the worker, which polls the cache next.
     *
     * @internal
     */
    public function sitOutOutage(): void
    {
        if ($this->running || $this->guard === null) {
            return;
        }

        if ($this->excused) {
            $this->giveBack();
        }
        if ($this->guard->isPaused() || $this->guard->broken !== []) {
            $this->withoutTimeout(fn () => $this->connection->sitOutPause($this->queue));
        }
    }

    protected function resolve(mixed $class): mixed
    {
        $handler = parent::resolve($class);
        $observed = ObservedHandler::replacing($handler, $this);
        if ($observed === null) {
            $this->noteStart();
        }
        return $observed ?? $handler;
    }

    protected function failed(mixed $e): void
    {
        try {
            parent::failed($e);
        } catch (Throwable $error) {
            throw $this->hookError = $error;
        }
    }

    private function hasGivenUp(): bool
    {
        return !$this->settled && LeaseWatch::foundLost($this->delivery);
    }

    /** Asks the server about a job that is failing, and reports whether it has ended as canceled instead. */
    private function endIfCanceled(?Throwable $error): bool
    {
        $ask = fn (): bool => $this->consumer->askCanceled($this->delivery);
        if (!$this->endedAsCanceled && !$this->failing && $this->withoutTimeout($ask)) {
            $this->endAsCanceled($error);
        }
        return $this->endedAsCanceled;
    }

    /** Ends a canceled job whose handler is over, unless Laravel has already recorded its success or failure. */
    private function endIfFoundCanceled(): void
    {
        $isRecorded = $this->failing || ($this->isDeleted() && !$this->isReleased());
        if (!$this->running && !$this->endedAsCanceled && !$isRecorded && LeaseWatch::foundCanceled($this->delivery)) {
            $this->endAsCanceled($this->exception ?? $this->handlerError);
        }
    }

    /** Like a failure, but without the event JobFailed, which would store the job for queue:retry. */
    private function endAsCanceled(?Throwable $error): void
    {
        $this->endedAsCanceled = $this->settled = $this->deleted = $this->failed = true;
        $this->released = $this->excused = false;
        $this->consumer->cancelTimeout($this->delivery);
        $this->horizon?->settled($this, 0);
        $this->released = true; // if the handler is still running, Laravel must not release its lock afterward

        if ($error instanceof TimeoutExceededException) {
            Transactions::rollBack($this->container);
        }
        self::withoutAlarm(fn () => $this->reportCancellation(new JobCanceledException($error)));
        $this->replyIfCanceled();
    }

    /** A canceled job keeps its lease while its handler runs, because its batch on the server waits for that. */
    private function replyIfCanceled(): void
    {
        if ($this->endedAsCanceled && !$this->running) {
            self::withoutAlarm(fn () => $this->consumer->forget($this->delivery));
        }
    }

    private function reportCancellation(JobCanceledException $reason): void
    {
        $this->container->make('log')->info("qserver: {$this->resolveName()} was canceled");
        $handler = $this->instance ?? $this->resolve(JobName::parse($this->getName())[0]);
        if (!$handler instanceof ObservedHandler) {
            rescue(fn () => $this->failed($reason));
        } elseif (!$handler->hasCounted()) {
            [$command, $uuid] = [$this->decoded['data']['command'], (string) $this->uuid()];
            $this->runOrPostpone(
                fn () => $handler->releaseLockOf($command, retried: $this->attempts() > 1),
                FollowUp::ofLock($command),
            );
            $this->runOrPostpone(
                fn () => $handler->failCanceled($command, $uuid, $reason, $this),
                new CanceledFollowUp($command, $uuid),
            );
        }
    }

    /** A canceled job never returns, so a follow-up repeats a step that an outage prevents. Other errors are logged. */
    private function runOrPostpone(Closure $step, FollowUp|CanceledFollowUp $followUp): void
    {
        rescue(function () use ($step, $followUp): void {
            try {
                $step();
            } catch (Throwable $error) {
                $this->blamesStore($error) ? $this->enqueueFollowUp($followUp) : throw $error;
            }
        });
    }

    private function enqueueFollowUp(FollowUp|CanceledFollowUp $followUp): void
    {
        $this->connection->enqueueFollowUp($followUp, $this->queue, $this->lockKey());
    }

    /** Reports whether a failed job will be given back. After a failure of its own, no later error counts. */
    private function isExcusedFor(?Throwable $error): bool
    {
        $error = $this->handlerError ?? $error;
        if ($this->guard === null || $this->excused || $this->failing || $error === $this->checkedFailure) {
            return $this->excused;
        }

        $this->checkedFailure = $error;
        $this->giveBack = $this->withoutTimeout(fn (): ?GiveBack => $this->guard->excuse($this->delivery, $error));
        if ($this->giveBack !== null && !$this->settled && !$this->isDeleted()) {
            $this->excused = $this->released = true;
        }
        return $this->excused;
    }

    /** Reports whether a step after the handler has failed on a store, and pauses the worker if that is down. */
    private function blamesStore(Throwable $error): bool
    {
        if ($blame = Blame::of($error)) {
            $this->withoutTimeout(fn (): ?bool => $this->guard?->findOutage($blame));
        }
        return $blame !== null;
    }

    private function giveBack(): void
    {
        $this->settle(fn (): int => $this->consumer->giveBack($this->delivery, $this->giveBack));
    }

    /** A plain release would keep the job's note, whose count would then apply to the next attempt. */
    private function releaseWithoutFailure(int $delay): bool
    {
        return GiveBack::last($this->delivery) === null
            ? $this->consumer->release($this->delivery, $delay, expected: true)
            : $this->consumer->fail($this->delivery, GiveBack::earlierError($this->delivery) ?? self::RELEASED, $delay);
    }

    /** Returns the delay that the worker would choose after an exception, or null if the queue's backoff applies. */
    private function retryDelay(): ?int
    {
        $delays = explode(',', (string) ($this->backoff() ?? $this->workerBackoff));
        $seconds = max(0, (int) ($delays[$this->attempts() - 1] ?? end($delays)));
        return $seconds > 0 || $this->backoff() !== null ? $seconds : null;
    }

    /** Runs a step while neither the worker's alarm nor the helper process can time the job out. */
    private function withoutTimeout(Closure $step): mixed
    {
        $this->consumer->cancelTimeout($this->delivery);
        $result = self::withoutAlarm($step);
        if (!$this->settled) {
            $this->backUpTimeout();
        }
        return $result;
    }

    /**
     * Tells the helper process when the worker's alarm is due. PHP cannot handle the alarm while the job is blocked in
     * shell_exec() or a read, and the helper would extend the lease for ever.
     */
    private function backUpTimeout(): void
    {
        $seconds = function_exists('pcntl_alarm') ? pcntl_alarm(0) : 0;
        if ($seconds > 0) {
            $this->timesOutAt = Clock::now() + $seconds;
            pcntl_alarm($seconds);
            $this->consumer->startTimeout($this->delivery, $seconds, $this->retryDelay());
        }
    }

    /** Whether the helper process ended the last attempt, unseen by Laravel. A redriven job starts afresh. */
    private function wasKilledByTimeout(): bool
    {
        return $this->delivery->attempt > 1
            && str_starts_with($this->delivery->previousError ?? '', LeaseKeeper::TIMED_OUT);
    }

    /** A running job keeps its group's slot, so that the next one does not start, and release() keeps its place. */
    private function deferAck(): void
    {
        $this->ackDeferred = true;
        $this->consumer->onExit(fn (Delivery $held, string $reason) => $held === $this->delivery
            ? $this->sendDeferredAck()
            : $this->consumer->fail($held, $reason));
    }

    private function sendDeferredAck(): void
    {
        if ($this->ackDeferred) {
            $this->settle($this->ack(...));
        }
    }

    private function ack(): bool
    {
        if ($this->handlerError === null) {
            if (!$this->awaitsStart) {
                $this->guard?->noteSuccess();
            }

            // A job that deletes itself may rely on being gone before its next step.
            return $this->poppedByWorker && $this->handlerReturned
                ? $this->consumer->ackAhead($this->delivery)
                : $this->consumer->ackReporting($this->delivery, skipped: $this->awaitsStart);
        }

        // An outage may have ended before the check. A middleware must not discard the job for that.
        return $this->guard !== null && Blame::of($this->handlerError)?->breaksConnection()
            ? $this->consumer->bury($this->delivery, $this->handlerError)
            : $this->consumer->ackFailed($this->delivery, $this->handlerError);
    }

    /** As on Redis, releasing a deleted job brings it back. Its message is gone, so a new one replaces it. */
    private function enqueueCopy(mixed $delay): void
    {
        if ($this->delivery->groupLimit === 'ordered') {
            $effect = 'so it loses its place in an ordered group';
            $this->connection->warnOnce("{$this->resolveName()} was released after it had ended, $effect");
        }

        try {
            $this->connection->enqueue($this->bodyOfCopy(), $this->queue, $delay, $this->lockKey());
        } catch (QserverException $error) {
            if (!$this->hasFailed()) { // only the failed job store can keep the job now
                $this->deleted = false; // Laravel does not store a deleted job
                $this->fail($error);
            }
            throw $error;
        }
    }

    /**
     * A job that Laravel wants to run again must not become a dead letter at the queue's max_deliveries, so the server
     * counts its deliveries from zero. After a lost reservation, bury() only logs that.
     *
     * @param Throwable|string|null $failure null if the job only waits, as for a rate limit
     */
    private function retryPastLimit(Throwable|string|null $failure, int $delay): bool
    {
        $isStored = !LeaseWatch::foundLost($this->delivery)
            && $this->consumer->retryInPlace($this->delivery, $failure ?? '', $this->bodyOfCopy(), $delay, null);
        return $isStored || $this->consumer->bury(
            $this->delivery,
            "ReleasedTooOften: the server refused to retry {$this->resolveName()} past the queue's max_deliveries; "
                . 'check the disk and the permission put, and then redrive the job',
        );
    }

    private function bodyOfCopy(): string
    {
        $payload = json_decode($this->delivery->body);
        $payload->attempts = $this->attempts();
        return json_encode($payload, JSON_THROW_ON_ERROR | JSON_UNESCAPED_UNICODE | JSON_PRESERVE_ZERO_FRACTION);
    }

    /** After a crash, Laravel reports only that the job was attempted too often. The server knows why. */
    private function addLastFailure(MaxAttemptsExceededException $error): void
    {
        $lastFailure = GiveBack::earlierError($this->delivery);
        if ($lastFailure !== null && $lastFailure !== self::RELEASED && $error->getPrevious() === null) {
            $cause = new QserverException("the last recorded failure was $lastFailure");
            (new ReflectionProperty(Exception::class, 'previous'))->setValue($error, $cause);
        }
    }

    /**
     * Suspends the job's timeout meanwhile, so that waiting out an outage does not repeat a finished job.
     *
     * @param Closure(): (bool|int) $request returns the delay if it chooses one itself
     * @param int $delay of a release, in seconds
     */
    private function settle(Closure $request, int $delay = 0): void
    {
        if ($this->settled) {
            return;
        }
        $this->released = $this->isReleased();
        $this->settled = true;
        self::withoutAlarm(function () use ($request, $delay): void {
            $result = $request();
            $this->confirmed = $result === true;
            $this->horizon?->settled($this, is_int($result) ? $result : $delay);
        });
        $this->endIfFoundCanceled();
    }

    /** @param Closure(): mixed $step runs while the worker's timeout is suspended */
    private static function withoutAlarm(Closure $step): mixed
    {
        $alarm = function_exists('pcntl_alarm') ? pcntl_alarm(0) : 0;
        try {
            return $step();
        } finally {
            if ($alarm > 0) {
                pcntl_alarm($alarm);
            }
        }
    }
}
