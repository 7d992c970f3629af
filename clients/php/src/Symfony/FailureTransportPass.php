<?php

declare(strict_types=1);

namespace Qserver\Symfony;

use Symfony\Component\DependencyInjection\Compiler\CompilerPassInterface;
use Symfony\Component\DependencyInjection\ContainerBuilder;

/**
 * Tells the WorkerListener which transports have a failure transport.
 *
 * @internal
 */
final class FailureTransportPass implements CompilerPassInterface
{
    private const LISTENER = 'messenger.failure.send_failed_message_to_failure_transport_listener';

    public function process(ContainerBuilder $container): void
    {
        if ($container->hasDefinition(self::LISTENER)) {
            $failureSenders = $container->getDefinition(self::LISTENER)->getArgument(0);
            $container->getDefinition(WorkerListener::class)->addArgument($failureSenders);
        }
    }
}
