<?php

declare(strict_types=1);

namespace Qserver\Symfony;

use Psr\Container\ContainerInterface;
use Qserver\Signals;
use ReflectionProperty;
use Symfony\Component\EventDispatcher\EventSubscriberInterface;
use Symfony\Component\Messenger\Event;
use Symfony\Component\Messenger\Exception\HandlerFailedException;
use Symfony\Component\Messenger\Stamp\SentToFailureTransportStamp;
use Symfony\Component\Messenger\Worker;

/**
 * Follows Messenger's worker on behalf of the transports, and defers stop signals while a handler runs.
 *
 * @internal
 */
final class WorkerListener implements EventSubscriberInterface
{
    private const FIRST = 4096;
    private const LAST = -4096;

    private ?Worker $worker = null;

    /** @param ?ContainerInterface $failureSenders the failure transports, by the name of the transport they serve */
    public function __construct(private readonly ?ContainerInterface $failureSenders = null)
    {
    }

    public static function getSubscribedEvents(): array
    {
        return [
            Event\WorkerStartedEvent::class => 'onStarted',
            Event\WorkerMessageReceivedEvent::class => ['onReceived', self::LAST],
            Event\WorkerMessageFailedEvent::class => [['beforeFailure', self::FIRST], ['afterFailure', self::LAST]],
            Event\WorkerRunningEvent::class => ['onRunning', self::FIRST],
            Event\WorkerStoppedEvent::class => 'onStopped',
        ];
    }

    /** Messenger has neither an accessor nor an event for a requested stop. */
    public function isStopping(): bool
    {
        return $this->worker !== null
            && property_exists(Worker::class, 'shouldStop')
            && (new ReflectionProperty(Worker::class, 'shouldStop'))->getValue($this->worker) === true;
    }

    /** Reports whether a transport can wait for a message without delaying another transport. */
    public function mayWait(): bool
    {
        return count($this->worker?->getMetadata()->getTransportNames() ?? []) === 1;
    }

    public function onStarted(Event\WorkerStartedEvent $event): void
    {
        $this->worker = $event->getWorker();
    }

    public function onReceived(Event\WorkerMessageReceivedEvent $event): void
    {
        $delivery = $event->getEnvelope()->last(DeliveryStamp::class);
        if (!$event->shouldHandle()) {
            $delivery?->consumer->forget($delivery->job); // Messenger will not settle it, so let its lease expire
        } elseif ($delivery !== null) {
            Signals::block();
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
        if ($delivery !== null) {
            $firstFailure = $event->getEnvelope()->last(SentToFailureTransportStamp::class) === null;
            $delivery->copied = $event->willRetry()
                || ($firstFailure && $this->failureSenders?->has($event->getReceiverName()));
        }
    }

    public function onRunning(): void
    {
        Signals::unblock();
    }

    public function onStopped(): void
    {
        $this->worker = null;
    }
}
