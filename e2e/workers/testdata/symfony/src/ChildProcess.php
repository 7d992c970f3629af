<?php

namespace App;

use Symfony\Component\EventDispatcher\Attribute\AsEventListener;
use Symfony\Component\Messenger\Event\WorkerMessageReceivedEvent;

/** Serializes the envelope of the message "in a child", as --concurrency does in Symfony 8.2. */
#[AsEventListener]
final class ChildProcess
{
    public function __invoke(WorkerMessageReceivedEvent $event): void
    {
        if (($event->getEnvelope()->getMessage()->text ?? '') === 'in a child') {
            unserialize(serialize($event->getEnvelope()));
        }
    }
}
