<?php

declare(strict_types=1);

namespace Qserver\Symfony;

use Psr\Container\ContainerInterface;
use Symfony\Component\Messenger\Envelope;
use Symfony\Component\Messenger\Transport\Sender\SenderInterface;
use Throwable;

/**
 * Wraps the failure transports, to note which messages reach one. Messenger has no event for that.
 *
 * @internal
 */
final class FailureSenders implements ContainerInterface
{
    public function __construct(private readonly ContainerInterface $senders, private readonly OutageListener $outages)
    {
    }

    public function has(string $id): bool
    {
        return $this->senders->has($id);
    }

    public function get(string $id): SenderInterface
    {
        return new class ($this->senders, $id, $this->outages) implements SenderInterface {
            public function __construct(
                private readonly ContainerInterface $senders,
                private readonly string $id,
                private readonly OutageListener $outages,
            ) {
            }

            public function send(Envelope $envelope): Envelope
            {
                $delivery = $envelope->last(DeliveryStamp::class);
                if ($delivery?->transport->dropsCopy($delivery)) { // the transport may be of another kind
                    return $envelope;
                }

                $send = fn (): Envelope => $this->senders->get($this->id)->send($envelope); // even get() may connect
                try {
                    $sent = $delivery === null ? $send() : $this->outages->reconnecting($send);
                } catch (Throwable $error) {
                    return $this->outages->buryDespite($delivery, $error) ? $envelope : throw $error;
                }

                if ($delivery !== null) {
                    $delivery->copied = true;
                }
                return $sent;
            }
        };
    }
}
