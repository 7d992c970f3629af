<?php

declare(strict_types=1);

namespace Qserver\Laravel;

use BackedEnum;
use BadMethodCallException;
use Illuminate\Bus\DebounceLock;
use Illuminate\Bus\UniqueLock;
use Illuminate\Contracts\Queue\ClearableQueue;
use Illuminate\Contracts\Queue\Queue as QueueContract;
use Illuminate\Database\DatabaseTransactionRecord;
use Illuminate\Database\DatabaseTransactionsManager;
use Illuminate\Queue\Events\JobQueued;
use Illuminate\Queue\Queue;
use InvalidArgumentException;
use Qserver\Client;
use Qserver\Consumer;
use Qserver\Exception\BulkException;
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
        $transaction = $this->transactionOf($job);
        $failover = $transaction === null ? null : $this->failover();
        if ($failover !== null) { // at the commit, it must get the chance to try its other connections
            [$lock, $copy] = [JobLock::claim($job), is_object($job) ? clone $job : $job];
            $this->releaseLocksOnRollback($job);
            $send = static function () use ($failover, $lock, $delay, $copy, $data, $queue): void {
                $lock?->unclaim();
                $delay === null ? $failover->push($copy, $data, $queue) : $failover->later($delay, $copy, $data, $queue);
            };
            AfterCommit::add($this->container, $transaction, $send);
            return null;
        }

        $name = $this->getQueue($queue);
        $payload = $this->payloadOf($job, $name, $data, $delay);
        $lock = JobLock::claim($job);
        if ($transaction === null) {
            return $this->enqueueUsing($job, $payload, $queue, $delay, fn (string $payload): ?string => $lock === null
                ? $this->enqueue($payload, $name, $delay)
                : $this->enqueueHolder($lock, $payload, $name, $delay));
        }

        $dispatch = new Dispatch($job, $payload, $delay, $queue, $name);
        $this->releaseLocksOnRollback($job, $lock);
        if ($lock === null) {
            // At the commit, an invalid message would keep the rest of its pipeline from being sent.
            Command::enqueue($this->client->url, $this->messageOf($dispatch));
            WaitingJobs::add($transaction, $this, $dispatch);
        } else {
            AfterCommit::add($this->container, $transaction, function () use ($lock, $dispatch): void {
                $this->raiseJobQueueingEvent(...self::eventArguments($dispatch));
                $id = $this->enqueueHolder($lock, $dispatch->body, $dispatch->queueName, $dispatch->delay);
                $this->raiseJobQueuedEvent(...self::eventArguments($dispatch, $id));
            });
        }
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
        $name = $this->getQueue($queue);
        $transaction = Transactions::current($this->container);
        $now = $afterCommit = [];
        foreach ((array) $jobs as $job) {
            $delay = $this->delayOf($job);
            $dispatch = new Dispatch($job, $this->payloadOf($job, $name, $data, $delay), $delay, $queue, $name);
            if ($transaction !== null && parent::shouldDispatchAfterCommit($job)) {
                $afterCommit[] = $dispatch;
                $this->releaseLocksOnRollback($job);
            } else {
                $now[] = $dispatch;
            }
        }

        $send = fn (array $dispatches) => $this->pipeline($dispatches, array_map($this->announce(...), $dispatches));
        $send($now);
        if ($afterCommit !== []) {
            AfterCommit::add($this->container, $transaction, fn () => $send($afterCommit));
        }
    }

    /**
     * Enqueues single dispatches in one pipeline. It throws what the first one to fail would have thrown by itself.
     *
     * @param list<Dispatch> $dispatches
     * @internal
     */
    public function enqueueCommitted(array $dispatches): void
    {
        $messages = [];
        try {
            foreach ($dispatches as $dispatch) {
                $messages[] = $this->announce($dispatch);
            }
        } finally { // a listener that throws must not cost the earlier jobs
            try {
                $this->pipeline($dispatches, $messages);
            } catch (BulkException $error) {
                throw $error->getPrevious() ?? $error;
            }
        }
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
    private function transactionOf(mixed $job): ?DatabaseTransactionRecord
    {
        return parent::shouldDispatchAfterCommit($job) ? Transactions::current($this->container) : null;
    }

    private function releaseLocksOnRollback(mixed $job, ?JobLock $lock = null): void
    {
        if (method_exists($this, 'registerRollbackCallbacksForJobsThatDispatchAfterCommit')) {
            $this->registerRollbackCallbacksForJobsThatDispatchAfterCommit($job);
        } elseif (!empty($job->debounceOwner) && class_exists(DebounceLock::class)) { // Laravel 13.6 to 13.18
            $this->container->make('db.transactions')->addCallbackForRollback(
                fn () => $this->container->make(DebounceLock::class)->release($job, $job->debounceOwner),
            );
        } elseif ($lock !== null && method_exists(DatabaseTransactionsManager::class, 'addCallbackForRollback')) {
            $this->container->make('db.transactions')->addCallbackForRollback( // Laravel 12 to 13.18
                fn () => $this->container->make(UniqueLock::class)->release($job),
            );
        }
    }

    /** A failed enqueue is noted too, so that the next dispatch finds out whether the job was stored. */
    private function enqueueHolder(
        JobLock $lock,
        #[\SensitiveParameter] string $payload,
        string $queue,
        mixed $delay,
    ): ?string {
        $goesElsewhere = false;
        try {
            return $this->enqueue($payload, $queue, $delay, $lock->send());
        } catch (Throwable $error) {
            $goesElsewhere = $this->failover() !== null;
            throw $error;
        } finally {
            if ($goesElsewhere) {
                $lock->unclaim();
            } else {
                $lock->sent((string) $this->connectionName, $queue);
            }
        }
    }

    private function payloadOf(mixed $job, string $queue, mixed $data, mixed $delay): string
    {
        $payload = $this->createPayload($job, $queue, $data, $delay);
        return $this->horizon()?->prepare($payload, $job) ?? $payload;
    }

    private function messageOf(Dispatch $dispatch): Message
    {
        $group = MessageGroup::fromPayload($dispatch->body);
        return new Message($dispatch->queueName, $dispatch->body, $this->seconds($dispatch->delay), ...$group);
    }

    /** Raises the event that precedes an enqueue, and returns the message. */
    private function announce(Dispatch $dispatch): Message
    {
        $this->raiseJobQueueingEvent(...self::eventArguments($dispatch));
        $this->horizon()?->enqueueing($dispatch->queueName, $dispatch->body);
        return $this->messageOf($dispatch);
    }

    /**
     * @param list<Dispatch> $dispatches
     * @param list<Message> $messages what announce() has returned for them
     */
    private function pipeline(array $dispatches, array $messages): void
    {
        $ids = [];
        try {
            $ids = $this->client->enqueueMany($messages);
        } catch (BulkException $error) {
            $ids = $error->stored;
            throw $error;
        } finally {
            foreach ($ids as $index => $id) {
                $dispatch = $dispatches[$index];
                $this->horizon()?->enqueued($dispatch->queueName, $dispatch->body);
                $this->raiseJobQueuedEvent(...self::eventArguments($dispatch, $id === null ? null : (string) $id));
            }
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
