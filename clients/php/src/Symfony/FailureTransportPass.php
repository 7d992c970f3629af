<?php

declare(strict_types=1);

namespace Qserver\Symfony;

use Symfony\Component\DependencyInjection\Compiler\CompilerPassInterface;
use Symfony\Component\DependencyInjection\ContainerBuilder;
use Symfony\Component\DependencyInjection\Definition;

/**
 * Puts FailureSenders between Messenger and its failure transports.
 *
 * @internal
 */
final class FailureTransportPass implements CompilerPassInterface
{
    private const LISTENER = 'messenger.failure.send_failed_message_to_failure_transport_listener';

    public function process(ContainerBuilder $container): void
    {
        if ($container->hasDefinition(self::LISTENER)) {
            $listener = $container->getDefinition(self::LISTENER);
            $listener->replaceArgument(0, new Definition(FailureSenders::class, [$listener->getArgument(0)]));
        }
    }
}
