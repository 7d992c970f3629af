<?php

declare(strict_types=1);

namespace Qserver\Laravel;

use BackedEnum;
use BadMethodCallException;
use Closure;
use Generator;
use Illuminate\Contracts\Queue\ClearableQueue;
use Illuminate\Contracts\Queue\Queue as QueueContract;
use Illuminate\Events\Dispatcher;
use Illuminate\Queue\Events\JobQueued;
use Illuminate\Queue\Events\JobQueueing;
use Illuminate\Queue\Queue;
use InvalidArgumentException;
use Qserver\Client;
use Qserver\Consumer;
use Qserver\Exception\BulkException;
use Qserver\Exception\ConnectionException;
use Qserver\Exception\RefusedException;
use Qserver\Internal\Admin;
use Qserver\Internal\Clock;
use Qserver\Internal\Command;
use Qserver\Internal\Outage\Guard;
use Qserver\Internal\Watchdog;
use Qserver\Job;
use Qserver\Message;
use Throwable;
use UnitEnum;

/** A queue connection. The methods that enqueue return the message ID, or null if a retry found the job stored. */
final class QserverQueue extends Queue implements QueueContract, ClearableQueue
{
    use InspectsJobs;

    private const DELAY_ATTRIBUTE = 'Illuminate\Queue\Attributes\Delay';
    private const FAILOVER_QUEUE = 'Illuminate\Queue\FailoverQueue';
    private const FAILOVER_SECONDS = 0.9;

    /** The committed job that a failover connection is sending. It must not wait for another database's commit. */
    private static mixed $committedJob = null;

    private ?Consumer $consumer = null;
    private ?Client $impatientClient = null;
    /** @var array<string, true> by message */
    private array $warned = [];

    /**
     * @param array<string, string> $ignored the configured options that have no effect, each with what replaces it
     * @param HorizonRecorder|bool $horizon true until the first use, when the connection's name is known
     * @internal
     */
    public function __construct(
        private readonly Client $client,
        private readonly WorkerListener $worker,
        private readonly string|UnitEnum $default,
        private readonly int $lease,
        private readonly float $blockFor,
        bool $afterCommit,
        private readonly bool $deferSignals,
        private readonly array $ignored,
        private readonly Admin $admin,
        private HorizonRecorder|bool $horizon,
        private readonly bool $waitsForStores,
    ) {
        $this->dispatchAfterCommit = $afterCommit;
    }

    public function push(mixed $job, mixed $data = '', mixed $queue = null): ?string
    {
        return $this->later(null, $job, $data, $queue);
    }

    public function later(mixed $delay, mixed $job, mixed $data = '', mixed $queue = null): ?string
    {
        $name = $this->getQueue($queue);
        $waiting = $this->transactionOf($job);
        if ($waiting === null) {
            $payload = $this->payloadOf($job, $name, $data, $delay);
            $lock = JobLock::claim($job);
            return $this->enqueueUsing($job, $payload, $queue, $delay, fn (string $payload): ?string => $lock === null
                ? $this->enqueue($payload, $name, $delay)
                : $this->enqueueHolder($lock, $payload, $name, $delay));
        }

        $failover = $this->failover();
        if ($failover === null) {
            $waiting->add($this, $this->dispatchOf($job, $data, $delay, $queue, waits: true));
            return null;
        }

        // At the commit, the failover connection must get the chance to try its other connections.
        [$lock, $job] = [JobLock::claim($job), is_object($job) ? clone $job : $job];
        $send = static function (array $dispatches) use ($failover, $job, $delay, $data, $queue): void {
            $dispatches[0]->lock?->unclaim();
            self::$committedJob = $job;
            try {
                $delay === null ? $failover->push($job, $data, $queue) : $failover->later($delay, $job, $data, $queue);
            } finally {
                self::$committedJob = null;
            }
        };
        $waiting->add($failover, new Dispatch($job, '', $delay, $queue, $name, $lock), $send);
        return null;
    }

    /** @param array<string, mixed> $options only "delay" is used */
    public function pushRaw(#[\SensitiveParameter] mixed $payload, mixed $queue = null, array $options = []): ?string
    {
        $payload = $this->horizon()?->prepare($payload, null) ?? $payload;
        return $this->enqueue($payload, $this->getQueue($queue), $options['delay'] ?? null);
    }

    /** @internal */
    public function enqueue(
        #[\SensitiveParameter] string $payload,
        string $queue,
        mixed $delay,
        ?string $key = null,
    ): ?string {
        $client = $this->failover() === null ? $this->client : $this->impatientClient();
        $seconds = $this->seconds($delay);
        $group = MessageGroup::fromPayload($payload);
        $this->horizon()?->enqueueing($queue, $payload);
        $id = $client->enqueue($queue, $payload, $seconds, ...$group, key: $key);
        $this->horizon()?->enqueued($queue, $payload);
        return $id === null ? null : (string) $id;
    }

    /** @internal */
    public function hasKey(string $queue, string $key): bool
    {
        return $this->impatientClient()->hasKey($queue, $key);
    }

    /**
     * Waits for no commit, and raises none of Laravel's events, whose listeners may need the store that is down.
     *
     * @internal
     */
    public function enqueueFollowUp(FollowUp|CanceledFollowUp $followUp, string $queue, ?string $lockKey): void
    {
        $key = $followUp instanceof FollowUp && $followUp->lockHolder !== null ? $lockKey : null;
        $this->enqueue($this->payloadOf($followUp, $queue, '', null), $queue, null, $key);
    }

    /** Enqueues the jobs in one pipeline, and those that wait for a commit in another. */
    public function bulk(mixed $jobs, mixed $data = '', mixed $queue = null): void
    {
        $waiting = Transactions::current($this->container);
        $now = $afterCommit = [];
        foreach ((array) $jobs as $job) {
            $waits = $waiting !== null && parent::shouldDispatchAfterCommit($job);
            $dispatch = $this->dispatchOf($job, $data, $this->delayOf($job), $queue, $waits);
            $waits ? $afterCommit[] = $dispatch : $now[] = $dispatch;
        }

        $this->pipeline($now);
        $send = $this->pipeline(...);
        foreach ($afterCommit as $dispatch) {
            $waiting->add($this, $dispatch, $send);
        }
    }

    /**
     * Enqueues single dispatches in one pipeline. It throws what one of them would have thrown by itself.
     *
     * @param list<Dispatch> $dispatches
     * @internal
     */
    public function enqueueCommitted(array $dispatches, WaitingJobs $commit): void
    {
        try {
            $this->pipeline($dispatches, $commit);
        } catch (BulkException $error) {
            throw $error->getPrevious() ?? $error;
        }
    }

    /**
     * Reports whether an enqueue has failed because the server did not respond.
     *
     * @internal
     */
    public static function isOutage(?Throwable $error): bool
    {
        $cause = $error instanceof BulkException ? $error->getPrevious() : $error;
        return $cause instanceof ConnectionException && !$cause->getPrevious() instanceof RefusedException;
    }

    public function pop(mixed $queue = null): ?QserverJob
    {
        try {
            return $this->reserve($queue);
        } catch (RefusedException | InvalidArgumentException $error) {
            $mayPass = str_contains($error->getMessage(), 'SERVER_ERROR'); // Laravel reports it, and pops again
            throw $this->worker->isPopping() && !$mayPass ? new FatalPopException($error) : $error;
        }
    }

    private function reserve(mixed $queue): ?QserverJob
    {
        $this->consumer ??= $this->newConsumer();
        $name = $this->getQueue($queue);
        $round = $this->worker->popping($name);
        $passingSince = null;

        while ($delivery = $this->nextDelivery($this->consumer, $name, $round)) {
            if ($this->worker->isPopping() && $this->guard()?->passOver($this->consumer, $delivery)) {
                // Such jobs may keep returning, so the pop waits for no further one.
                $round = null;
                $passingSince ??= Clock::now();
                if (Clock::now() > $passingSince + 1 && !$this->worker->mayProlongPop()) {
                    return null;
                }
                continue;
            }

            $job = new QserverJob(
                $this->container,
                $this,
                $this->consumer,
                $delivery,
                $this->nameOf($delivery, $round ?? [$name]),
                $this->connectionName,
                $this->deferSignals,
                $this->horizon(),
            );
            if ($job->isValid()) {
                $this->horizon()?->reserved($job);
                return $job;
            }

            $this->log("$delivery->queue: message $delivery->id is not a Laravel job, burying it");
            $this->consumer->bury($delivery, 'InvalidPayload: the body is not a JSON object with "job" and "data"');
        }
        return null;
    }

    /** @param ?list<string> $round the queues to wait on if $queue is empty */
    private function nextDelivery(Consumer $consumer, string $queue, ?array $round): ?Job
    {
        $delivery = $consumer->reserve($queue);
        if ($delivery === null && $round !== null && $this->blockFor > 0 && !$this->worker->isStopping()) {
            $this->worker->beforeWait();
            $delivery = $consumer->reserve($round, $this->blockFor);
        }
        if ($delivery === null) {
            return null;
        }

        $mayStart = false;
        try {
            $mayStart = $this->worker->mayStart($this->nameOf($delivery, $round ?? [$queue]));
        } finally { // also if the cache throws, or the job would stay reserved
            if (!$mayStart) {
                $consumer->requeue($delivery);
            }
        }
        return $mayStart && $consumer->confirmLease($delivery) ? $delivery : null;
    }

    /**
     * Returns the job's queue as the worker spells it, such as {mail}, since pauses and Horizon's metrics go by that.
     *
     * @param list<string> $queues
     */
    private function nameOf(Job $delivery, array $queues): string
    {
        $tagged = '{' . $delivery->queue . '}';
        return in_array($tagged, $queues, true) ? $tagged : $delivery->queue;
    }

    private function newConsumer(): Consumer
    {
        foreach ($this->ignored as $option => $replacement) {
            $this->log("the connection [$this->connectionName] ignores [$option], so remove it: $replacement");
        }
        $stopping = $this->worker->isStopping(...);
        $watchdog = new Watchdog(alarm: true);
        $workerName = $this->worker->name();
        $consumer = new Consumer($this->client, $this->lease, $workerName, $this->log(...), $stopping, $watchdog);
        $this->container->instance('qserver.consumer.' . spl_object_id($consumer), new ConsumerCloser($consumer));
        return $consumer;
    }

    public function clear(mixed $queue = null): int
    {
        return $this->client->purge($this->getQueue($queue));
    }

    /** Returns the queue's name on the server, after Queue::forward(). */
    public function getQueue(mixed $queue): string
    {
        $queue = ($queue ?? '') === '' ? $this->default : $queue;
        $name = (string) match (true) {
            $queue instanceof BackedEnum => $queue->value,
            $queue instanceof UnitEnum => $queue->name,
            default => $queue,
        };
        return method_exists($this, 'resolveQueue') ? $this->resolveQueue($name) : $name;
    }

    /**
     * Refuses the methods that expose another driver's storage, such as getRedis().
     *
     * @param array<mixed> $arguments
     */
    public function __call(string $method, array $arguments): never
    {
        throw new BadMethodCallException("The qserver queue driver does not support $method().");
    }

    /** @return array<string, mixed> */
    protected function createObjectPayload(mixed $job, mixed $queue): array
    {
        return parent::createObjectPayload($job, $queue) + MessageGroup::forPayload($job, $this->warnOnce(...));
    }

    protected function shouldDispatchAfterCommit(mixed $job): bool
    {
        return $this->transactionOf($job) !== null;
    }

    /** Returns the transaction whose commit the job must wait for, if any. */
    private function transactionOf(mixed $job): ?WaitingJobs
    {
        $mayWait = $job !== self::$committedJob && parent::shouldDispatchAfterCommit($job);
        return $mayWait ? Transactions::current($this->container) : null;
    }

    private function enqueueHolder(
        JobLock $lock,
        #[\SensitiveParameter] string $payload,
        string $queue,
        mixed $delay,
    ): ?string {
        $error = null;
        try {
            return $this->enqueue($payload, $queue, $delay, $lock->send());
        } catch (Throwable $error) {
            throw $error;
        } finally {
            $goesElsewhere = $error !== null && $this->failover() !== null;
            $goesElsewhere ? $lock->unclaim() : $lock->sent((string) $this->connectionName, $queue, $error);
        }
    }

    private function payloadOf(mixed $job, string $queue, mixed $data, mixed $delay): string
    {
        $payload = $this->createPayload($job, $queue, $data, $delay);
        return $this->horizon()?->prepare($payload, $job) ?? $payload;
    }

    private function dispatchOf(mixed $job, mixed $data, mixed $delay, mixed $queue, bool $waits): Dispatch
    {
        $name = $this->getQueue($queue);
        $payload = $this->payloadOf($job, $name, $data, $delay);

        // The object would double a waiting job's memory. One listener of JobQueued is the service provider's.
        $events = $waits && is_object($job) && empty($job->debounceOwner) ? $this->container['events'] : null;
        $isNeeded = !$events instanceof Dispatcher
            || $events->hasListeners(JobQueueing::class) || count($events->getListeners(JobQueued::class)) > 1;
        $dispatch = new Dispatch($isNeeded ? $job : $job::class, $payload, $delay, $queue, $name, JobLock::claim($job));

        if ($waits) { // an invalid job must throw while its transaction can still roll back
            Command::enqueue($this->client->url, $this->messageOf($dispatch, null));
        }
        return $dispatch;
    }

    private function messageOf(Dispatch $dispatch, ?string $key): Message
    {
        $group = MessageGroup::fromPayload($dispatch->body);
        return new Message($dispatch->queueName, $dispatch->body, $this->seconds($dispatch->delay), ...$group, key: $key);
    }

    /**
     * @param list<Dispatch> $dispatches
     * @param ?WaitingJobs $commit after a commit, neither a refusal nor a listener's error stops the other jobs
     */
    private function pipeline(array $dispatches, ?WaitingJobs $commit = null): void
    {
        $attempt = $commit === null ? static fn (Closure $step): mixed => $step() : $commit->attempt(...);
        foreach ($dispatches as $dispatch) {
            $attempt(fn () => $this->raiseJobQueueingEvent(...self::eventArguments($dispatch)));
            $this->horizon()?->enqueueing($dispatch->queueName, $dispatch->body);
        }

        // The client stops after a chunk with an error, and has then taken only the messages that it has tried.
        [$ids, $next, $cause] = [[], 0, null];
        $remaining = function () use ($dispatches, &$next): Generator {
            while ($dispatch = $dispatches[$next] ?? null) {
                $next++;
                yield $this->messageOf($dispatch, $dispatch->lock?->send());
            }
        };
        do {
            [$first, $error] = [$next, null];
            try {
                $stored = $this->client->enqueueMany($remaining());
            } catch (BulkException $failure) {
                [$stored, $error] = [$failure->stored, $failure->getPrevious()];
                $cause = $error instanceof RefusedException ? $cause ?? $error : $error; // an unknown outcome prevails
            }
            foreach (array_slice($dispatches, $first, $next - $first) as $index => $dispatch) {
                $isStored = array_key_exists($index, $stored);
                $dispatch->lock?->sent((string) $this->connectionName, $dispatch->queueName, $isStored ? null : $error);
                $ids += $isStored ? [$first + $index => $stored[$index]] : [];
            }
        } while ($commit !== null && $next < count($dispatches) && !self::isOutage($error));

        foreach ($ids as $index => $id) {
            $this->horizon()?->enqueued($dispatches[$index]->queueName, $dispatches[$index]->body);
            $arguments = self::eventArguments($dispatches[$index], $id === null ? null : (string) $id);
            $attempt(fn () => $this->raiseJobQueuedEvent(...$arguments));
        }
        if ($cause !== null) {
            throw new BulkException($ids, $cause);
        }
    }

    /** @return list<mixed> */
    private static function eventArguments(Dispatch $dispatch, ?string ...$id): array
    {
        $arguments = [...$id, $dispatch->job, $dispatch->body];
        $isDetailed = property_exists(JobQueued::class, 'queue'); // since Laravel 11
        return $isDetailed ? [$dispatch->queue, ...$arguments, $dispatch->delay] : $arguments;
    }

    /**
     * Returns the caller, if it is a failover connection that has another connection to try. Laravel does not tell its
     * drivers, so this looks at the stack.
     */
    private function failover(): ?QueueContract
    {
        foreach ($this->container['config']['queue.connections'] ?? [] as $config) {
            if (in_array($this->connectionName, array_slice((array) ($config['connections'] ?? []), 0, -1), true)) {
                $callers = debug_backtrace(DEBUG_BACKTRACE_IGNORE_ARGS | DEBUG_BACKTRACE_PROVIDE_OBJECT, 10);
                return array_column($callers, 'object', 'class')[self::FAILOVER_QUEUE] ?? null;
            }
        }
        return null;
    }

    /** Tries each host once. Replies keep their timeout, since giving up on a slow one would duplicate the job. */
    private function impatientClient(): Client
    {
        $url = $this->client->url->withLimits($this->client->url->timeout, 0, self::FAILOVER_SECONDS);
        return $this->impatientClient ??= new Client($url, $this->client->persistent);
    }

    private function delayOf(mixed $job): mixed
    {
        return is_object($job) && method_exists($this, 'getAttributeValue')
            ? $this->getAttributeValue($job, self::DELAY_ATTRIBUTE, 'delay')
            : $job->delay ?? null;
    }

    private function seconds(mixed $delay): ?float
    {
        return $delay === null ? null : (float) $this->secondsUntil($delay);
    }

    private function horizon(): ?HorizonRecorder
    {
        if ($this->horizon === true) {
            $this->horizon = HorizonRecorder::for($this->container, (string) $this->connectionName) ?? false;
        }
        return $this->horizon ?: null;
    }

    /** @internal */
    public function guard(): ?Guard
    {
        return $this->waitsForStores ? $this->worker->guard() : null;
    }

    /** @internal */
    public function sitOutPause(string $queue): void
    {
        $queues = array_unique([$queue, ...array_map($this->getQueue(...), $this->worker->queues)]);
        $this->worker->sitOutPause($this->consumer, $queues);
    }

    /** @internal */
    public function warnOnce(string $message): void
    {
        if (!isset($this->warned[$message])) {
            $this->warned[$message] = true;
            $this->log($message);
        }
    }

    private function log(string $message): void
    {
        $this->container->make('log')->warning("qserver: $message");
    }
}
