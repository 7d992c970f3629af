<?php

namespace App\Record;

use Symfony\Component\Messenger\Envelope;
use Symfony\Component\Messenger\Middleware\MiddlewareInterface;
use Symfony\Component\Messenger\Middleware\StackInterface;

final class DropExpired implements MiddlewareInterface
{
    public function handle(Envelope $envelope, StackInterface $stack): Envelope
    {
        return $envelope->getMessage() == new Sync('expired') ? $envelope : $stack->next()->handle($envelope, $stack);
    }
}
