<?php

namespace App;

use Symfony\Component\EventDispatcher\Attribute\AsEventListener;
use Symfony\Component\Messenger\Event;
use Symfony\Component\Messenger\Stamp\RedeliveryStamp;

/** Notes the worker's events. */
final class Observer
{
    #[AsEventListener]
    public function onFailed(Event\WorkerMessageFailedEvent $event): void
    {
        $attempt = RedeliveryStamp::getRetryCountFromEnvelope($event->getEnvelope()) + 1;
        $next = $event->willRetry() ? 'retried' : 'given up';
        note("{$event->getEnvelope()->getMessage()->name} $next after attempt $attempt");
        if (getenv('LISTENER_THROWS')) { // as Messenger's own does if it cannot release a deduplication lock
            throw new \RuntimeException('cannot release the lock');
        }
    }

    /** Runs after the failure transport has accepted the message. */
    #[AsEventListener(priority: -200)]
    public function onStored(Event\WorkerMessageFailedEvent $event): void
    {
        if (getenv('NOTE_STORED')) {
            note("{$event->getEnvelope()->getMessage()->name} stored");
        }
    }

    #[AsEventListener]
    public function onRateLimited(Event\WorkerRateLimitedEvent $event): void
    {
        open('limited');
    }

    /** Runs before Messenger looks for a restart signal. */
    #[AsEventListener(priority: 1)]
    public function onRunning(Event\WorkerRunningEvent $event): void
    {
        if ($event->isWorkerIdle() && getenv('HOLD_IDLE')) {
            holdIdleRedisWorker();
        }
    }
}
