<?php

declare(strict_types=1);

namespace Qserver\Symfony;

use Psr\Log\LoggerInterface;
use Qserver\Consumer;
use Qserver\Internal\Host;
use Qserver\Internal\Outage\Guard;
use Symfony\Component\EventDispatcher\EventSubscriberInterface;
use Symfony\Component\Messenger\Envelope;
use Symfony\Component\Messenger\Event;
use Symfony\Component\Messenger\Exception\HandlerFailedException;
use Symfony\Component\Messenger\Stamp\HandledStamp;
use Symfony\Component\Messenger\Stamp\TransportMessageIdStamp;
use Throwable;

/**
 * Applies the Guard's rule to Messenger's worker. A paused transport has no messages, so the worker is idle as usual.
 *
 * @internal
 */
final class OutageListener implements EventSubscriberInterface
{
    private const BEFORE_RETRY = 2048;

    public readonly Guard $guard;

    public function __construct(
        ApplicationStores $stores,
        private readonly WorkerListener $worker,
        ?LoggerInterface $logger,
    ) {
        $log = $logger ? $logger->error(...) : Host::log(...);
        $disconnect = static fn (string $kind) => $stores->disconnect($worker, $kind);
        $this->guard = new Guard($stores->all(...), $disconnect, $worker->isStopping(...), $log);
        $worker->outages = $this;
    }

    public static function getSubscribedEvents(): array
    {
        return [
            Event\WorkerMessageHandledEvent::class => 'onHandled',
            Event\WorkerMessageFailedEvent::class => ['onFailed', self::BEFORE_RETRY],
        ];
    }

    public function onHandled(Event\WorkerMessageHandledEvent $event): void
    {
        $delivery = $event->getEnvelope()->last(DeliveryStamp::class);
        if (self::applies($delivery) && !$delivery->unhandled) {
            $this->guard->noteSuccess();
        }
    }

    public function onFailed(Event\WorkerMessageFailedEvent $event): void
    {
        if (!self::applies($event->getEnvelope()->last(DeliveryStamp::class))) {
            return;
        }

        if (self::hasPartlySucceeded($event)) { // only Messenger's own retry skips the handlers that have run
            $this->withoutTimeouts(fn (): bool => $this->guard->findOutage($event->getThrowable()));
        } elseif ($this->giveBack($event->getEnvelope(), $event->getThrowable())) {
            $event->setForRetry(); // so that later listeners do not take the failure as final
        }
    }

    /** Returns a failed message to its queue if a store is down, and reports whether it did. */
    public function giveBack(Envelope $envelope, Throwable $error): bool
    {
        $delivery = $envelope->last(DeliveryStamp::class);
        if (!self::applies($delivery)) {
            return false;
        }

        $firstId = ($envelope->all(TransportMessageIdStamp::class)[0] ?? null)?->getId();
        $delay = $this->withoutTimeouts(fn (): ?int => $this->guard->excuse($delivery->job, $error, $firstId));
        if ($delay === null || $delivery->settled) {
            return false;
        }

        $this->worker->close($delivery);
        $delivery->givenBack = true;
        $delivery->consumer->requeue($delivery->job, $delay);
        return true;
    }

    /** An operator who runs messenger:failed:retry wants to see the failure. */
    private static function applies(?DeliveryStamp $delivery): bool
    {
        return $delivery !== null && $delivery->waitsForStores && $delivery->checkLease === null;
    }

    /** A batch handler adds its stamp when it accepts the message, so it may have both a stamp and an exception. */
    private static function hasPartlySucceeded(Event\WorkerMessageFailedEvent $event): bool
    {
        $error = $event->getThrowable();
        $failed = $error instanceof HandlerFailedException ? $error->getWrappedExceptions() : [];
        foreach ($event->getEnvelope()->all(HandledStamp::class) as $stamp) {
            if (!isset($failed[$stamp->getHandlerName()])) {
                return true;
            }
        }
        return false;
    }

    /** Reports whether the transport that reads these queues must take no message. */
    public function pause(Consumer $consumer, array $queues): bool
    {
        if ($this->guard->isPaused()) {
            $this->guard->wait($consumer, $queues, $this->worker->mayWait());
        }
        $this->guard->down === null ? $this->guard->recover() : $this->withoutTimeouts($this->guard->recover(...));
        return $this->guard->isPaused();
    }

    /** The messages of a pending batch must not time out during a slow check. */
    private function withoutTimeouts(\Closure $step): mixed
    {
        $this->worker->cancelTimeouts();
        try {
            return $step();
        } finally {
            $this->worker->startTimeouts();
        }
    }
}
