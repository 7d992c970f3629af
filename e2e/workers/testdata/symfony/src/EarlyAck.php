<?php

namespace App;

use Psr\Container\ContainerInterface;
use Symfony\Component\EventDispatcher\Attribute\AsEventListener;
use Symfony\Component\Messenger\Event\WorkerMessageReceivedEvent;

/** Acks a message that ends in "at most once" before its handler runs. */
#[AsEventListener]
final class EarlyAck
{
    public function __construct(private readonly ContainerInterface $receivers)
    {
    }

    public function __invoke(WorkerMessageReceivedEvent $event): void
    {
        if (str_ends_with($event->getEnvelope()->getMessage()->text ?? '', 'at most once')) {
            $this->receivers->get($event->getReceiverName())->ack($event->getEnvelope());
        }
    }
}
