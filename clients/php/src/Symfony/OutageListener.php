<?php

declare(strict_types=1);

namespace Qserver\Symfony;

use Psr\Log\LoggerInterface;
use Qserver\Internal\Host;
use Qserver\Internal\Outage\Guard;
use Symfony\Component\EventDispatcher\EventSubscriberInterface;
use Symfony\Component\Messenger\Event;
use Symfony\Component\Messenger\Exception\HandlerFailedException;
use Symfony\Component\Messenger\Stamp\HandledStamp;
use Throwable;

/**
 * Applies the Guard's rule to Messenger's worker.
 *
 * @internal
 */
final class OutageListener implements EventSubscriberInterface
{
    private const BEFORE_RETRY = 2048;
    /** The listeners that follow may need the store, as for messenger:stop-workers. */
    private const FIRST = 8192;

    private readonly Guard $guard;
    /** The worker has received a message of a transport that waits for stores. */
    private bool $active = false;

    public function __construct(
        ApplicationStores $stores,
        private readonly WorkerListener $worker,
        ?LoggerInterface $logger,
    ) {
        $this->guard = new Guard($stores, $worker->isStopping(...), $logger ? $logger->error(...) : Host::log(...));
        $worker->beforeReserve = $this->recover(...); // no event follows a batch that fails in an idle worker
    }

    public static function getSubscribedEvents(): array
    {
        return [
            Event\WorkerMessageReceivedEvent::class => ['onReceived', self::FIRST],
            Event\WorkerMessageFailedEvent::class => ['onFailed', self::BEFORE_RETRY],
            Event\WorkerRunningEvent::class => ['onRunning', self::FIRST],
            'console.error' => 'onCrash',
        ];
    }

    public function onReceived(Event\WorkerMessageReceivedEvent $event): void
    {
        $this->active = $this->active || self::applies($event->getEnvelope()->last(DeliveryStamp::class));
    }

    /** The wait comes only after this event, so that all messages of a failed batch are given back. */
    public function onFailed(Event\WorkerMessageFailedEvent $event): void
    {
        $delivery = $event->getEnvelope()->last(DeliveryStamp::class);
        if (!self::applies($delivery)) {
            return;
        }

        if (self::hasPartlySucceeded($event)) { // only Messenger's own retry skips the handlers that have run
            $this->withoutTimeouts(fn (): bool => $this->guard->findOutage($event->getThrowable()));
        } elseif ($this->giveBack($delivery, $event->getThrowable())) {
            $event->setForRetry(); // so that later listeners do not take the failure as final
        }
    }

    public function onRunning(): void
    {
        $this->recover();
        if ($this->active) {
            $this->guard->observe();
        }
    }

    /** An exception from the rate limiter ends the worker, through no fault of its message. */
    public function onCrash(): void
    {
        $this->worker->requeueArriving();
    }

    /** Returns a failed message to its queue if a store is down, and reports whether it did. */
    public function giveBack(?DeliveryStamp $delivery, Throwable $error): bool
    {
        if (!self::applies($delivery)) {
            return false;
        }

        $excused = $this->withoutTimeouts(fn (): bool => $this->guard->excuses($delivery->job, $error));
        if (!$excused || $delivery->settled) {
            return false;
        }

        $this->worker->close($delivery);
        $delivery->givenBack = true;
        $delivery->consumer->requeue($delivery->job);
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

    private function recover(): void
    {
        if ($this->guard->needsRecovery()) {
            $this->withoutTimeouts($this->guard->recover(...));
        }
    }

    /** The messages of a pending batch stay reserved meanwhile, because Messenger cannot take them out of it. */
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
