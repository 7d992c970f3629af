<?php

declare(strict_types=1);

namespace Qserver\Symfony;

use Symfony\Component\DependencyInjection\Argument\IteratorArgument;
use Symfony\Component\DependencyInjection\Argument\ServiceClosureArgument;
use Symfony\Component\DependencyInjection\ChildDefinition;
use Symfony\Component\DependencyInjection\Compiler\CompilerPassInterface;
use Symfony\Component\DependencyInjection\ContainerBuilder;
use Symfony\Component\DependencyInjection\ContainerInterface;
use Symfony\Component\DependencyInjection\Reference;

/**
 * Registers ApplicationStores, with references that create none of the application's services.
 *
 * @internal
 */
final class OutagePass implements CompilerPassInterface
{
    public function process(ContainerBuilder $container): void
    {
        $lockStores = array_keys($container->findTaggedServiceIds('lock.store'));
        foreach ($container->getDefinitions() as $definition) { // a combined store tolerates the loss of a member
            if ($definition instanceof ChildDefinition && $definition->getParent() === 'lock.store.combined.abstract') {
                $lockStores = array_diff($lockStores, $definition->getArgument(0));
            }
        }

        $sources = [];
        if ($container->has(ApplicationStores::DATABASE)) {
            $sources[ApplicationStores::DATABASE] = new Reference(ApplicationStores::DATABASE);
        }
        foreach ($lockStores as $id) {
            $sources[$id] = $container->getDefinition($id)->getArguments()[0] ?? '';
        }

        $services = $copies = [];
        foreach ($sources as $id => $source) {
            if ($source instanceof Reference) {
                $source = (clone $container->findDefinition((string) $source))->clearTags()->setShared(false);
            }
            $container->register(".qserver.$id", \stdClass::class)
                ->setFactory([ApplicationStores::class, 'copy'])
                ->addArgument($source)
                ->setShared(false);
            $services[$id] = new Reference($id, ContainerInterface::IGNORE_ON_UNINITIALIZED_REFERENCE);
            $copies[$id] = new ServiceClosureArgument(new Reference(".qserver.$id"));
        }

        $container->register(ApplicationStores::class, ApplicationStores::class)
            ->addArgument(new IteratorArgument($services))
            ->addArgument($copies);
    }
}
