<?php

namespace App;

use Symfony\Component\EventDispatcher\Attribute\AsEventListener;
use Symfony\Component\Messenger\Event\WorkerMessageFailedEvent;

/** Ends the worker after Messenger has sent the retry of a message, and before it settles the message. */
#[AsEventListener]
final class FailingListener
{
    public function __invoke(WorkerMessageFailedEvent $event): void
    {
        if (getenv('FAILING_LISTENER')) {
            throw new \LogicException('the listener is broken');
        }
    }
}
