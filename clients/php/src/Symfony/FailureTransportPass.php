<?php

declare(strict_types=1);

namespace Qserver\Symfony;

use Symfony\Component\DependencyInjection\Compiler\CompilerPassInterface;
use Symfony\Component\DependencyInjection\ContainerBuilder;
use Symfony\Component\DependencyInjection\Definition;
use Symfony\Component\DependencyInjection\Reference;

/**
 * Puts FailureSenders and FailureReceivers between Messenger and its failure transports, and tells the factory
 * which transports these are.
 *
 * @internal
 */
final class FailureTransportPass implements CompilerPassInterface
{
    private const LISTENER = 'messenger.failure.send_failed_message_to_failure_transport_listener';
    private const COMMAND = 'console.command.messenger_failed_messages_';

    public function process(ContainerBuilder $container): void
    {
        if ($container->hasDefinition(self::LISTENER)) {
            $listener = $container->getDefinition(self::LISTENER);
            $arguments = [$listener->getArgument(0), new Reference(OutageListener::class)];
            $listener->replaceArgument(0, new Definition(FailureSenders::class, $arguments));
        }

        foreach (['show', 'remove', 'retry'] as $name) {
            if ($container->hasDefinition(self::COMMAND . $name)) {
                $command = $container->getDefinition(self::COMMAND . $name);
                $arguments = [$command->getArgument(1), $name === 'retry'];
                $command->replaceArgument(1, new Definition(FailureReceivers::class, $arguments));
            }
        }

        $tags = array_merge(...array_values($container->findTaggedServiceIds('messenger.receiver')));
        $failureTags = array_filter($tags, static fn (array $tag): bool => $tag['is_failure_transport'] ?? false);
        $container->getDefinition(TransportFactory::class)->addArgument(array_column($failureTags, 'alias'));
    }
}
