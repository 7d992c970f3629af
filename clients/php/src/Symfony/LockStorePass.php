<?php

declare(strict_types=1);

namespace Qserver\Symfony;

use Symfony\Component\DependencyInjection\Argument\ServiceClosureArgument;
use Symfony\Component\DependencyInjection\Compiler\CompilerPassInterface;
use Symfony\Component\DependencyInjection\ContainerBuilder;
use Symfony\Component\DependencyInjection\ContainerInterface;
use Symfony\Component\DependencyInjection\Reference;

/**
 * Registers the LockStoreListener, with unshared copies of the application's lock stores.
 *
 * @internal
 */
final class LockStorePass implements CompilerPassInterface
{
    public function process(ContainerBuilder $container): void
    {
        $stores = [];
        foreach (array_keys($container->findTaggedServiceIds('lock.store')) as $id) {
            $copy = clone $container->getDefinition($id);
            $container->setDefinition(".qserver.$id", $copy->clearTags()->setShared(false));
            $stores[] = new ServiceClosureArgument(new Reference(".qserver.$id"));
        }

        $container->register(LockStoreListener::class, LockStoreListener::class)
            ->addArgument($stores)
            ->addArgument(new Reference(WorkerListener::class))
            ->addArgument(new Reference('logger', ContainerInterface::NULL_ON_INVALID_REFERENCE))
            ->addTag('kernel.event_subscriber');
    }
}
