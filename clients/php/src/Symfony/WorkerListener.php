<?php

declare(strict_types=1);

namespace Qserver\Symfony;

use Qserver\Consumer;
use Qserver\Internal\Clock;
use Qserver\Job;
use ReflectionProperty;
use Symfony\Component\EventDispatcher\EventSubscriberInterface;
use Symfony\Component\Messenger\Event;
use Symfony\Component\Messenger\EventListener\StopWorkerOnRestartSignalListener;
use Symfony\Component\Messenger\Exception\HandlerFailedException;
use Symfony\Component\Messenger\Exception\RuntimeException;
use Symfony\Component\Messenger\Stamp\HandledStamp;
use Symfony\Component\Messenger\Worker;
use WeakReference;

/**
 * Follows Messenger's worker on behalf of the transports.
 *
 * @internal
 */
final class WorkerListener implements EventSubscriberInterface
{
    private const FIRST = 4096;
    private const LAST = -4096;

    /** Null until a worker starts. */
    public ?OutageListener $outages = null;

    private ?Worker $worker = null;
    private bool $rateLimited = false;
    /** @var array<array{WeakReference<DeliveryStamp>, Job, Consumer}> the unsettled ones */
    private array $deliveries = [];
    /** The key of the delivery that has yet to pass the transport's rate limiter. */
    private ?int $arriving = null;

    /** @param ?StopWorkerOnRestartSignalListener $restart or a decorator of it */
    public function __construct(private readonly ?object $restart, private readonly RestartCache $cache)
    {
    }

    public static function getSubscribedEvents(): array
    {
        return [
            Event\WorkerStartedEvent::class => 'onStarted',
            Event\WorkerRateLimitedEvent::class => 'onRateLimited',
            Event\WorkerMessageReceivedEvent::class => [['awaitResult', PHP_INT_MAX], ['onReceived', self::LAST]],
            Event\WorkerMessageHandledEvent::class => ['onHandled', self::FIRST],
            Event\WorkerMessageFailedEvent::class => [['beforeFailure', self::FIRST], ['afterFailure', self::LAST]],
            'Symfony\Component\Messenger\Event\WorkerMessageSkipEvent' => ['onSkip', self::FIRST], // since 7.2
            Event\WorkerRunningEvent::class => ['onRunning', self::FIRST],
            Event\WorkerStoppedEvent::class => 'onStopped',
            'console.error' => 'requeueArriving', // as when the rate limiter's store is down
        ];
    }

    /** Messenger has neither an accessor nor an event for a requested stop. */
    public function isStopping(): bool
    {
        return $this->worker !== null
            && property_exists(Worker::class, 'shouldStop')
            && (new ReflectionProperty(Worker::class, 'shouldStop'))->getValue($this->worker) === true;
    }

    public function stop(): void
    {
        $this->worker?->stop();
    }

    public function stopIfCacheIsLost(): void
    {
        if ($this->worker !== null && $this->cache->isLost()) {
            $this->stop();
        }
    }

    /** Stops the worker if messenger:stop-workers has asked for that, and reports whether it is stopping. */
    public function mustRestart(): bool
    {
        if ($this->worker !== null) {
            $this->restart?->onWorkerRunning(new Event\WorkerRunningEvent($this->worker, true));
        }
        return $this->isStopping();
    }

    /**
     * Reports whether a transport can wait for a message without delaying another transport, or a pending batch, which
     * Messenger flushes when it gets no message.
     */
    public function mayWait(): bool
    {
        $this->failAbandoned();
        return $this->deliveries === []
            && !$this->isStopping()
            && count($this->worker?->getMetadata()->getTransportNames() ?? []) === 1;
    }

    public function track(DeliveryStamp $delivery): void
    {
        if ($this->worker !== null) {
            $entry = [WeakReference::create($delivery), $delivery->job, $delivery->consumer];
            $this->arriving = spl_object_id($delivery->job);
            $this->deliveries[$this->arriving] = $entry;
        }
    }

    /** Releases the message that no listener or handler has seen, if there is one, without using up a delivery. */
    public function requeueArriving(): void
    {
        if ($this->arriving !== null && isset($this->deliveries[$this->arriving])) {
            [, $job, $consumer] = $this->deliveries[$this->arriving];
            unset($this->deliveries[$this->arriving]);
            $consumer->requeue($job);
        }
    }

    /** Marks a delivery as settled, and returns whether it was still open. */
    public function close(DeliveryStamp $delivery): bool
    {
        unset($this->deliveries[spl_object_id($delivery->job)]);
        $open = !$delivery->settled;
        $delivery->settled = true;
        return $open;
    }

    public function onStarted(Event\WorkerStartedEvent $event): void
    {
        $this->worker = $event->getWorker();
    }

    /** The wait also holds up the messages of a pending batch. All timeouts start again in onReceived(). */
    public function onRateLimited(): void
    {
        $this->rateLimited = true;
        $this->cancelTimeouts();
    }

    public function cancelTimeouts(): void
    {
        foreach ($this->deliveries as [, $job, $consumer]) {
            $consumer->cancelTimeout($job);
        }
    }

    public function startTimeouts(): void
    {
        foreach ($this->deliveries as [, $job, $consumer]) {
            $consumer->startTimeout($job);
        }
    }

    /** Runs before the application's listeners, which may ack the message. */
    public function awaitResult(Event\WorkerMessageReceivedEvent $event): void
    {
        $this->arriving = null;
        $delivery = $event->getEnvelope()->last(DeliveryStamp::class);
        if ($delivery !== null) {
            $delivery->awaitsResult = true;
        }
    }

    public function onReceived(Event\WorkerMessageReceivedEvent $event): void
    {
        $this->checkBatches();

        $delivery = $event->getEnvelope()->last(DeliveryStamp::class);
        // A listener may have acked the message already, for at-most-once delivery: it then has no lease, but must run.
        if ($delivery !== null && !$delivery->settled && $delivery->checkLease === null && $event->shouldHandle()) {
            $event->shouldHandle($delivery->consumer->confirmLease($delivery->job));
        }

        if ($this->rateLimited) {
            $this->startTimeouts();
        }
        $startedLateAt = $this->rateLimited ? Clock::now() : null;
        $this->rateLimited = false;

        if ($delivery === null) {
            return;
        }
        if (!$event->shouldHandle()) {
            unset($this->deliveries[spl_object_id($delivery->job)]);
            $delivery->consumer->forget($delivery->job); // Messenger will not settle it, so let its lease expire
        } else {
            $delivery->checkLease?->__invoke($delivery->job);
            $delivery->started = true;
            $delivery->startedLateAt = $startedLateAt;
            $delivery->consumer->startTimeout($delivery->job);
        }
    }

    /** Messenger also sends this event if a middleware has dropped the message, or if it has no handler. */
    public function onHandled(Event\WorkerMessageHandledEvent $event): void
    {
        $delivery = $event->getEnvelope()->last(DeliveryStamp::class);
        if ($delivery !== null) {
            $delivery->awaitsResult = false;
            $delivery->unhandled = $event->getEnvelope()->last(HandledStamp::class) === null;
        }
    }

    public function onSkip(Event\AbstractWorkerMessageEvent $event): void
    {
        $delivery = $event->getEnvelope()->last(DeliveryStamp::class);
        if ($delivery !== null) {
            $delivery->checkLease?->__invoke($delivery->job);
            $delivery->skipped = true;
        }
    }

    public function beforeFailure(Event\WorkerMessageFailedEvent $event): void
    {
        $delivery = $event->getEnvelope()->last(DeliveryStamp::class);
        if ($delivery !== null) {
            $error = $event->getThrowable();
            $delivery->error = $error instanceof HandlerFailedException ? $error->getPrevious() ?? $error : $error;
        }
    }

    public function afterFailure(Event\WorkerMessageFailedEvent $event): void
    {
        $delivery = $event->getEnvelope()->last(DeliveryStamp::class);
        if ($delivery !== null && $event->willRetry()) {
            $delivery->copied = true;
        }
    }

    public function onRunning(Event\WorkerRunningEvent $event): void
    {
        if ($event->isWorkerIdle() && $this->deliveries !== []) {
            gc_collect_cycles(); // frees the envelopes of an abandoned batch
        }
        $this->failAbandoned();
        $this->checkBatches();
    }

    /**
     * Runs wherever Messenger may flush a batch next. A message cannot be taken out of a batch, and even a stopping
     * worker flushes it, so only an exception keeps one with a lost lease from running.
     */
    public function checkBatches(): void
    {
        foreach ($this->deliveries as $key => [$stamp, $job, $consumer]) {
            if ($stamp->get()?->inChild) { // an exception would stop no handler, and the others would run twice
                return;
            }
            if ($stamp->get()?->started && !$consumer->confirmLease($job)) {
                unset($this->deliveries[$key]);
                foreach ($this->deliveries as [, $other, $itsConsumer]) {
                    $itsConsumer->requeue($other);
                }
                $this->onStopped();
                throw new RuntimeException( // a cooldown strategy would catch a TransportException
                    "Message $job->id lost its lease in a pending batch, so the batch was released: "
                    . 'restart the worker.',
                );
            }
        }
    }

    public function onStopped(): void
    {
        $this->worker = null;
        $this->deliveries = [];
    }

    private function failAbandoned(): void
    {
        foreach ($this->deliveries as $key => [$stamp, $job, $consumer]) {
            if ($stamp->get() === null) { // without its envelope, nobody can settle the job
                $consumer->fail($job, 'Unacknowledged: the batch handler ended without calling ack() or nack()');
                unset($this->deliveries[$key]);
            }
        }
    }
}
