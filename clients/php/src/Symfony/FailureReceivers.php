<?php

declare(strict_types=1);

namespace Qserver\Symfony;

use Symfony\Contracts\Service\ServiceProviderInterface;

/**
 * Gives a messenger:failed command a listable receiver in place of each qserver transport. The transports themselves
 * are not listable, because other bundles would then need the HTTP port, and would run messages that are not reserved.
 *
 * @implements ServiceProviderInterface<mixed>
 * @internal
 */
final class FailureReceivers implements ServiceProviderInterface
{
    /** @var array<string, object> by name. They have state, and a command may ask for one before each call */
    private array $receivers = [];

    /** @param ServiceProviderInterface<mixed> $transports */
    public function __construct(private readonly ServiceProviderInterface $transports, private readonly bool $forRetry)
    {
    }

    public function get(string $id): mixed
    {
        $transport = $this->transports->get($id);
        return $transport instanceof Transport
            ? $this->receivers[$id] ??= $transport->forCommand($this->forRetry)
            : $transport;
    }

    public function has(string $id): bool
    {
        return $this->transports->has($id);
    }

    public function getProvidedServices(): array
    {
        return $this->transports->getProvidedServices();
    }
}
