<?php

declare(strict_types=1);

namespace Qserver\Symfony;

use Qserver\Job;
use Symfony\Component\EventDispatcher\EventSubscriberInterface;
use Symfony\Component\Messenger\Event\WorkerMessageReceivedEvent;
use WeakMap;

/** The service with which a handler, which gets no envelope, asks about its message's job. */
final class RunningJobs implements EventSubscriberInterface
{
    /** @var WeakMap<object, ?Job> by message */
    private readonly WeakMap $jobs;

    public function __construct()
    {
        $this->jobs = new WeakMap();
    }

    /**
     * Reports whether the message was canceled or has lost its lease. After true, the handler can simply return.
     * It is false for a message that no worker has received from qserver.
     */
    public function isLost(object $message): bool
    {
        return isset($this->jobs[$message]) && $this->jobs[$message]->isLost();
    }

    public static function getSubscribedEvents(): array
    {
        return [WorkerMessageReceivedEvent::class => 'onReceived'];
    }

    /** @internal */
    public function onReceived(WorkerMessageReceivedEvent $event): void
    {
        $envelope = $event->getEnvelope();
        $this->jobs[$envelope->getMessage()] = $envelope->last(DeliveryStamp::class)?->job;
    }
}
