<?php

declare(strict_types=1);

namespace Qserver\Symfony;

use Psr\Log\LoggerInterface;
use Qserver\Internal\RedisOutage;
use Symfony\Component\Console\Event\ConsoleErrorEvent;
use Symfony\Component\EventDispatcher\EventSubscriberInterface;
use Symfony\Component\Lock\Exception\LockAcquiringException;
use Symfony\Component\Lock\Exception\LockReleasingException;
use Symfony\Component\Lock\Key;
use Symfony\Component\Lock\Store\RedisStore;
use Symfony\Component\Messenger\Event\WorkerMessageFailedEvent;
use Throwable;

/**
 * Keeps the outage of a lock store from using up the attempts of a backlog.
 *
 * @internal
 */
final class LockStoreListener implements EventSubscriberInterface
{
    private const LOCK_ERRORS = [LockAcquiringException::class, LockReleasingException::class];
    /** The message stays reserved during the wait, so that no other worker fails its retry. */
    private const BEFORE_RETRY = 2048;

    /** @param list<\Closure(): object> $stores each call creates a store with a new connection */
    public function __construct(
        private readonly array $stores,
        private readonly WorkerListener $worker,
        private readonly ?LoggerInterface $logger,
    ) {
    }

    public static function getSubscribedEvents(): array
    {
        return [WorkerMessageFailedEvent::class => ['onFailed', self::BEFORE_RETRY], 'console.error' => 'onCrash'];
    }

    /** An exception from the rate limiter ends the worker, through no fault of its message. */
    public function onCrash(ConsoleErrorEvent $event): void
    {
        if (RedisOutage::mayHaveCaused($event->getError(), self::LOCK_ERRORS)) {
            $this->worker->requeueArriving();
        }
    }

    /** Waits out an outage, and then stops the worker, whose own connection to Redis would stay broken. */
    public function onFailed(WorkerMessageFailedEvent $event): void
    {
        $delivery = $event->getEnvelope()->last(DeliveryStamp::class);
        if ($delivery === null || !RedisOutage::mayHaveCaused($event->getThrowable(), self::LOCK_ERRORS)) {
            return;
        }

        $log = $this->logger === null ? error_log(...) : $this->logger->error(...);
        $this->worker->cancelTimeouts();
        $wasDown = RedisOutage::waitOut($this->isDown(...), $this->worker->isStopping(...), $log);
        if ($wasDown || self::hasDeadStore($event->getThrowable())) {
            $this->worker->stop();
        }
        $this->worker->startTimeouts();
    }

    /** An outage may have ended before the message failed. */
    private static function hasDeadStore(Throwable $error): bool
    {
        for ($cause = $error; $cause !== null; $cause = $cause->getPrevious()) {
            if (in_array($cause::class, self::LOCK_ERRORS, true)) {
                return RedisOutage::isConnectionDead($cause);
            }
        }
        return false;
    }

    private function isDown(): bool
    {
        foreach ($this->stores as $create) {
            $store = null;
            $this->worker->startTimeouts(); // the check may hang like the handler's own requests
            try {
                $store = $create();
                if ($store instanceof RedisStore) {
                    $store->exists(new Key('qserver-probe'));
                }
            } catch (Throwable $error) {
                $misconfigured = $store === null || RedisOutage::isRefusal($error);
                if (!$misconfigured) {
                    return true;
                }
            } finally {
                $this->worker->cancelTimeouts();
            }
        }
        return false;
    }
}
