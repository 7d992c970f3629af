<?php

namespace App;

use Qserver\Symfony\FailureReceivers;
use Symfony\Component\Messenger\Envelope;
use Symfony\Component\Messenger\Transport\Receiver\ListableReceiverInterface;
use Symfony\Contracts\Service\ServiceProviderInterface;

/**
 * Makes app:retry call its receiver as messenger:failed:retry does in Symfony 8.2: it asks for the receiver each time,
 * and may list several messages to get one.
 */
final class NewestReceivers implements ServiceProviderInterface
{
    private readonly FailureReceivers $receivers;

    public function __construct(ServiceProviderInterface $transports)
    {
        $this->receivers = new FailureReceivers($transports, forRetry: true);
    }

    public function get(string $id): ListableReceiverInterface
    {
        return new class (fn () => $this->receivers->get($id)) implements ListableReceiverInterface {
            private int $limit = 0;

            public function __construct(private readonly \Closure $receiver)
            {
            }

            public function all(?int $limit = null): iterable
            {
                return ($this->receiver)()->all(++$this->limit);
            }

            public function ack(Envelope $envelope): void
            {
                ($this->receiver)()->ack($envelope);
            }

            public function reject(Envelope $envelope): void
            {
                ($this->receiver)()->reject($envelope);
            }

            public function find(mixed $id): never
            {
                throw new \LogicException();
            }

            public function get(int $fetchSize = 1): never
            {
                throw new \LogicException();
            }
        };
    }

    public function has(string $id): bool
    {
        return $this->receivers->has($id);
    }

    public function getProvidedServices(): array
    {
        return $this->receivers->getProvidedServices();
    }
}
