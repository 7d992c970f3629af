<?php

declare(strict_types=1);

namespace Qserver\Symfony;

use Psr\Container\ContainerInterface;
use Symfony\Component\Messenger\Envelope;
use Symfony\Component\Messenger\Transport\Sender\SenderInterface;

/**
 * Wraps the failure transports, to note which messages reach one. Messenger has no event for that.
 *
 * @internal
 */
final class FailureSenders implements ContainerInterface
{
    public function __construct(private readonly ContainerInterface $senders)
    {
    }

    public function has(string $id): bool
    {
        return $this->senders->has($id);
    }

    public function get(string $id): SenderInterface
    {
        /** @var SenderInterface $sender */
        $sender = $this->senders->get($id);
        return new class ($sender) implements SenderInterface {
            public function __construct(private readonly SenderInterface $sender)
            {
            }

            public function send(Envelope $envelope): Envelope
            {
                $sent = $this->sender->send($envelope);
                $delivery = $envelope->last(DeliveryStamp::class);
                if ($delivery !== null) {
                    $delivery->copied = true;
                }
                return $sent;
            }
        };
    }
}
