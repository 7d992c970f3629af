<?php

declare(strict_types=1);

namespace Qserver\Symfony;

use Symfony\Component\DependencyInjection\ContainerBuilder;
use Symfony\Component\DependencyInjection\ContainerInterface;
use Symfony\Component\DependencyInjection\Reference;
use Symfony\Component\HttpKernel\Bundle\Bundle;

/**
 * Adds the Messenger transport for qserver:// and qservers:// DSNs.
 *
 * Check these uses of private or undocumented behavior against each release of Symfony. No public hook replaces them.
 * - This class and the passes: the IDs, tags and argument positions of Messenger's and Lock's services.
 * - TransportFactory: the option transport_name.
 * - WorkerListener: Worker::$shouldStop, a direct call of the restart listener, and when a worker flushes a batch.
 * - OutagePass: the tag lock.store, a store's first argument as its DSN or client, and the parent of a combined store.
 * - ApplicationStores: DBAL's internal Connection::getParams(), and passing these parameters to the driver.
 * - OutageListener: the priorities of Messenger's listeners for retries (100) and failure transports (-100), the
 *   HandledStamps of a failed envelope, and a count in an ErrorDetailsStamp, which Messenger keeps and appends to.
 * - RetryListener extends Messenger's listener.
 * - Transport: a retry has a RedeliveryStamp above 0, and a failure transport's copy has one of 0.
 * - Codec: a NoAutoAckStamp marks a pending batch, whose handler already has a HandledStamp.
 * - DeliveryStamp: only --concurrency serializes it, and the worker then restores the original.
 * - RetryReceiver and ListingReceiver: which methods the messenger:failed commands call, and in what order.
 */
final class QserverBundle extends Bundle
{
    private const RESTART_LISTENER = 'messenger.listener.stop_worker_on_restart_signal_listener';
    private const RESTART_CACHE = 'cache.messenger.restart_workers_signal';

    public function build(ContainerBuilder $container): void
    {
        $container->register(RestartCache::class)
            ->addArgument(new Reference(self::RESTART_CACHE, ContainerInterface::NULL_ON_INVALID_REFERENCE))
            ->addArgument(new Reference('logger', ContainerInterface::NULL_ON_INVALID_REFERENCE));
        $container->register(WorkerListener::class)
            ->addArgument(new Reference(self::RESTART_LISTENER, ContainerInterface::NULL_ON_INVALID_REFERENCE))
            ->addArgument(new Reference(RestartCache::class))
            ->addTag('kernel.event_subscriber');
        $container->register(OutageListener::class)
            ->addArgument(new Reference(ApplicationStores::class))
            ->addArgument(new Reference(WorkerListener::class))
            ->addArgument(new Reference('logger', ContainerInterface::NULL_ON_INVALID_REFERENCE))
            ->addTag('kernel.event_subscriber')
            ->addTag('monolog.logger', ['channel' => 'messenger']);
        $container->register(CancellationListener::class)
            ->addArgument(new Reference('logger', ContainerInterface::NULL_ON_INVALID_REFERENCE))
            ->addTag('kernel.event_subscriber')
            ->addTag('monolog.logger', ['channel' => 'messenger']);
        $container->register(RunningJobs::class)->addTag('kernel.event_subscriber');
        $container->register(TransportFactory::class)
            ->addArgument(new Reference(WorkerListener::class))
            ->addArgument(new Reference('logger', ContainerInterface::NULL_ON_INVALID_REFERENCE))
            ->addTag('messenger.transport_factory')
            ->addTag('monolog.logger', ['channel' => 'messenger']);

        $container->addCompilerPass(new CancellationPass());
        $container->addCompilerPass(new FailureTransportPass(), priority: -32); // after Messenger's
        $container->addCompilerPass(new OutagePass(), priority: -20000); // after the kernel's own changes
    }
}
