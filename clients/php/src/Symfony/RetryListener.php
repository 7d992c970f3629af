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
        $isGone = $delivery?->transport->dropsCopy($delivery);
        if ($isGone && $delivery->consumer->foundCanceled($delivery->job)) {
            return;
        }

        parent::onMessageFailed($event);
        if ($isGone) { // the server delivers it again, so no listener may release its lock or report its end
            $event->setForRetry();
        }
    }
}
