<?php

declare(strict_types=1);

namespace Qserver\Laravel;

use Illuminate\Contracts\Config\Repository;
use Illuminate\Contracts\Events\Dispatcher;
use Illuminate\Contracts\Foundation\CachesConfiguration;
use Illuminate\Queue\QueueManager;
use Illuminate\Support\Env;
use Illuminate\Support\ServiceProvider;

/** Adds the queue driver "qserver", and a connection of that name. */
final class QserverServiceProvider extends ServiceProvider
{
    private const VARIABLES = ['url' => 'QSERVER_URL', 'admin' => 'QSERVER_ADMIN', 'admin_ca' => 'QSERVER_ADMIN_CA'];

    public function register(): void
    {
        if (!($this->app instanceof CachesConfiguration && $this->app->configurationIsCached())) {
            $this->configure($this->app->make('config'));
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

    /** Copies the variables into every connection, because Laravel does not load .env after config:cache. */
    private function configure(Repository $config): void
    {
        $connections = $config->get('queue.connections', []);
        $defaults = ['driver' => 'qserver', 'queue' => Env::get('QSERVER_QUEUE', 'default')];
        $connections['qserver'] = ($connections['qserver'] ?? []) + $defaults;
        foreach ($connections as $name => $connection) {
            foreach (($connection['driver'] ?? null) === 'qserver' ? self::VARIABLES : [] as $option => $variable) {
                if (($connection[$option] ?? '') === '') {
                    $connections[$name][$option] = Env::get($variable);
                }
            }
        }
        $config->set('queue.connections', $connections);
    }
}
