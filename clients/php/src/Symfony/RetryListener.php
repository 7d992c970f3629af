<?php

declare(strict_types=1);

namespace Qserver\Symfony;

use Symfony\Component\Messenger\Event\WorkerMessageFailedEvent;
use Symfony\Component\Messenger\EventListener\SendFailedMessageForRetryListener;

/**
 * Replaces Messenger's listener. A canceled message logs no error, and later listeners see that it will not be retried.
 *
 * @internal
 */
final class RetryListener extends SendFailedMessageForRetryListener
{
    public function onMessageFailed(WorkerMessageFailedEvent $event): void
    {
        $delivery = $event->getEnvelope()->last(DeliveryStamp::class);
        if (!$delivery?->transport->dropsCopy($delivery) || !$delivery->consumer->foundCanceled($delivery->job)) {
            parent::onMessageFailed($event);
        }
    }
}
