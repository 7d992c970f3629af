<?php

namespace App;

use Symfony\Component\EventDispatcher\Attribute\AsEventListener;
use Symfony\Component\Messenger\Event\WorkerMessageReceivedEvent;

/** Holds up the message "gated" before it starts, as a rate limiter would, by running the job $GATE. */
#[AsEventListener]
final class Gate
{
    public function __invoke(WorkerMessageReceivedEvent $event): void
    {
        if (getenv('GATE') && $event->getEnvelope()->getMessage()->text === 'gated') {
            runJob(getenv('GATE'));
            usleep((int) getenv('LEASE') * 334_000); // until an extension is due
        }
    }
}
