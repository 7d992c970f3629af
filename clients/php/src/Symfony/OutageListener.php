<?php

declare(strict_types=1);

namespace Qserver\Symfony;

use Closure;
use Doctrine\DBAL\Driver;
use Doctrine\DBAL\Exception\ConnectionException;
use Psr\Log\LoggerInterface;
use Qserver\Consumer;
use Qserver\Internal\Host;
use Qserver\Internal\Outage\Blame;
use Qserver\Internal\Outage\GiveBack;
use Qserver\Internal\Outage\Guard;
use Qserver\Internal\Outage\Store;
use Qserver\Job;
use Symfony\Component\Console\Event\ConsoleErrorEvent;
use Symfony\Component\EventDispatcher\EventSubscriberInterface;
use Symfony\Component\Messenger\Envelope;
use Symfony\Component\Messenger\Event;
use Symfony\Component\Messenger\Exception\HandlerFailedException;
use Symfony\Component\Messenger\Stamp\DelayStamp;
use Symfony\Component\Messenger\Stamp\ErrorDetailsStamp;
use Symfony\Component\Messenger\Stamp\HandledStamp;
use Throwable;

/**
 * Applies the Guard's rule to Messenger's worker. A paused transport has no messages, so the worker is idle as usual.
 *
 * @internal
 */
final class OutageListener implements EventSubscriberInterface
{
    private const BEFORE_RETRY = 2048;
    private const AFTER_RETRY = 99;
    private const AFTER_FAILURE_TRANSPORT = -101;

    private readonly Guard $guard;
    /** The message that has failed for good, until the failure transport has had its turn. */
    private ?DeliveryStamp $givenUp = null;

    public function __construct(
        private readonly ApplicationStores $stores,
        private readonly WorkerListener $worker,
        ?LoggerInterface $logger,
    ) {
        $log = $logger ? $logger->error(...) : Host::log(...);
        $disconnect = static fn (string $kind) => $stores->disconnect($worker, $kind);
        $this->guard = new Guard($stores->all, $disconnect, $worker->isStopping(...), $log);
        $worker->outages = $this;
    }

    public static function getSubscribedEvents(): array
    {
        return [
            Event\WorkerStartedEvent::class => 'onStarted',
            Event\WorkerMessageHandledEvent::class => 'onHandled',
            Event\WorkerMessageFailedEvent::class => [
                ['onFailed', self::BEFORE_RETRY],
                ['afterRetry', self::AFTER_RETRY],
                ['afterFailureTransport', self::AFTER_FAILURE_TRANSPORT],
            ],
            'console.error' => 'onError', // as when a listener cannot release the message's lock
        ];
    }

    /** The container creates this listener for its first event, which must come before the first message. */
    public function onStarted(): void
    {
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
        $envelope = $event->getEnvelope();
        $delivery = $envelope->last(DeliveryStamp::class);
        if (!self::applies($delivery)) {
            return;
        }

        $error = $event->getThrowable();
        $isPartlyDone = false;
        if ($error instanceof HandlerFailedException) {
            $isPartlyDone = count($envelope->all(HandledStamp::class)) > $delivery->handledBefore;
            $error = current(array_filter($error->getWrappedExceptions(recursive: true), Blame::of(...))) ?: null;
        }

        $details = $envelope->last(ErrorDetailsStamp::class); // Messenger adds another after an ordinary failure
        $inherited = $details?->getExceptionClass() === GiveBack::class ? (int) $details->getExceptionCode() : 0;
        $excuse = fn (): ?GiveBack => $this->guard->excuse($delivery->job, $error, $inherited);
        $giveBack = $error === null ? null : $this->withoutTimeouts($excuse);
        if ($giveBack === null || $delivery->settled) {
            return;
        }

        // The old body would repeat the handlers that have succeeded. A new one has no note, so a stamp keeps the count.
        // No worker passes it over, so after the last give-back it would use an attempt at once.
        $mayReplace = $isPartlyDone && $giveBack->count < count(GiveBack::WAITS);
        if ($mayReplace && $delivery->transport->countSkippedHandlers($envelope) > $delivery->handledBefore) {
            $delivery->replaced = true;
            $count = new ErrorDetailsStamp(GiveBack::class, $giveBack->count, "waiting for $giveBack->store");
            $delivery->transport->send($envelope->with($count, new DelayStamp(1000 * $giveBack->delay)));
        }

        $delivery->givenBack = true;
        if ($this->worker->close($delivery)) {
            $delivery->replaced
                ? $delivery->consumer->ackReporting($delivery->job, skipped: true, reason: 'released')
                : $delivery->consumer->giveBack($delivery->job, $giveBack);
        }
        if (!$delivery->consumer->foundCanceled($delivery->job)) {
            $event->setForRetry(); // so that later listeners do not take the failure as final
        }
    }

    public function afterRetry(Event\WorkerMessageFailedEvent $event): void
    {
        $this->givenUp = $event->willRetry() ? null : $event->getEnvelope()->last(DeliveryStamp::class);
    }

    public function afterFailureTransport(): void
    {
        $this->givenUp = null;
    }

    public function onError(ConsoleErrorEvent $event): void
    {
        $this->buryDespite($this->givenUp, $event->getError());
    }

    /** Sends to the failure transport, and after a database's error once more, on a new connection. */
    public function reconnecting(Closure $send): Envelope
    {
        try {
            return $send();
        } catch (Throwable $error) {
            $cause = $error->getPrevious() ?? $error; // a dead pdo_pgsql may only report an "active transaction"
            if (!$cause instanceof Driver\Exception && !$cause instanceof \PDOException) {
                throw $error;
            }
        }

        $this->stores->disconnect($this->worker, Store::DATABASE);
        return $send();
    }

    /**
     * Buries a message that has failed for good, if a later step throws. It would otherwise run again. Reports whether
     * the worker can go on, which it can if its database is down, but not if Doctrine has kept a dead connection.
     */
    public function buryDespite(?DeliveryStamp $delivery, Throwable $error): bool
    {
        if ($delivery?->error === null || $delivery->checkLease !== null || !$this->worker->close($delivery)) {
            return false;
        }

        RefusedCopy::bury($delivery, $error);
        $this->guard->broken[] = Store::DATABASE;
        $blame = $delivery->waitsForStores ? Blame::of($error) : null;
        $reconnects = $error instanceof ConnectionException || $error->getPrevious() instanceof ConnectionException;
        return $blame?->store === Store::DATABASE && ($reconnects || $blame->reason !== Blame::UNREACHABLE);
    }

    /** Requeues a job that is still waiting for its store, and reports whether it did. */
    public function passOver(Consumer $consumer, Job $job): bool
    {
        $passOver = fn (): bool => $this->guard->passOver($consumer, $job);
        return GiveBack::last($job) === null ? $passOver() : $this->withoutTimeouts($passOver);
    }

    /** An operator who runs messenger:failed:retry wants to see the failure. */
    private static function applies(?DeliveryStamp $delivery): bool
    {
        return $delivery !== null && $delivery->waitsForStores && $delivery->checkLease === null;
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
    private function withoutTimeouts(Closure $step): mixed
    {
        $this->worker->cancelTimeouts();
        try {
            return $step();
        } finally {
            $this->worker->startTimeouts();
        }
    }
}
