<?php

declare(strict_types=1);

namespace Qserver\Laravel;

use Illuminate\Contracts\Events\Dispatcher;
use Illuminate\Contracts\Foundation\CachesConfiguration;
use Illuminate\Queue\QueueManager;
use Illuminate\Support\Env;
use Illuminate\Support\ServiceProvider;

/** Adds the queue driver "qserver", and a connection of that name. */
final class QserverServiceProvider extends ServiceProvider
{
    private const CONNECTION = 'queue.connections.qserver';

    public function register(): void
    {
        if (!($this->app instanceof CachesConfiguration && $this->app->configurationIsCached())) {
            $config = $this->app->make('config');
            $config->set(self::CONNECTION, $config->get(self::CONNECTION, []) + [
                'driver' => 'qserver',
                'url' => Env::get('QSERVER_URL'),
                'queue' => Env::get('QSERVER_QUEUE', 'default'),
                'admin' => Env::get('QSERVER_ADMIN'),
                'admin_ca' => Env::get('QSERVER_ADMIN_CA'),
            ]);
        }
        $this->app->singleton(WorkerListener::class, fn (): WorkerListener => new WorkerListener($this->app));
        $this->callAfterResolving('queue', function (QueueManager $manager): void {
            $manager->addConnector('qserver', fn (): Connector => $this->app->make(Connector::class));
        });
    }

    public function boot(Dispatcher $events): void
    {
        $events->subscribe(WorkerListener::class);
    }
}
