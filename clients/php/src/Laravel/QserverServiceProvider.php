<?php

declare(strict_types=1);

namespace Qserver\Laravel;

use Illuminate\Contracts\Config\Repository;
use Illuminate\Contracts\Events\Dispatcher;
use Illuminate\Contracts\Foundation\CachesConfiguration;
use Illuminate\Database\Events\TransactionCommitting;
use Illuminate\Queue\Events\JobQueued;
use Illuminate\Queue\QueueManager;
use Illuminate\Support\Env;
use Illuminate\Support\ServiceProvider;
use InvalidArgumentException;
use Qserver\Internal\Http;
use Qserver\Url;

/** Adds the queue driver "qserver", and a connection of that name. */
final class QserverServiceProvider extends ServiceProvider
{
    public function register(): void
    {
        if (!($this->app instanceof CachesConfiguration && $this->app->configurationIsCached())) {
            $this->configure($this->app->make('config'));
        }
        $this->app->singleton(WorkerListener::class, fn (): WorkerListener => new WorkerListener($this->app));
        $this->callAfterResolving('queue', function (QueueManager $manager): void {
            $manager->addConnector('qserver', fn (): Connector => $this->app->make(Connector::class));
        });

        // This listener must precede the application's, which may throw, and which are added before boot().
        $this->app->make('events')->listen(
            [JobQueued::class, TransactionCommitting::class],
            fn (object $event) => $this->app->make(WorkerListener::class)->observe($event),
        );
    }

    public function boot(Dispatcher $events): void
    {
        $events->subscribe(WorkerListener::class);
        JobLock::install();
    }

    /** Copies the variables into every connection, because Laravel does not load .env after config:cache. */
    private function configure(Repository $config): void
    {
        $connections = $config->get('queue.connections', []);
        $defaults = ['driver' => 'qserver', 'queue' => Env::get('QSERVER_QUEUE', 'default')];
        $connections['qserver'] = ($connections['qserver'] ?? []) + $defaults;
        foreach ($connections as $name => $connection) {
            if (($connection['driver'] ?? null) === 'qserver') {
                $set = array_filter($connection, static fn (mixed $value): bool => $value !== null && $value !== '');
                $connections[$name] = $set + self::variables($set['url'] ?? null) + $connection;
            }
        }
        $config->set('queue.connections', $connections);
    }

    /** @return array<string, mixed> the defaults for a connection with this URL */
    private static function variables(#[\SensitiveParameter] mixed $url): array
    {
        $default = Env::get('QSERVER_URL') ?: null;
        try {
            if (is_string($url) && !Http::variablesApply(Url::parse($url), $default)) {
                return [];
            }
        } catch (InvalidArgumentException) { // reported when the connection is used
            return [];
        }
        return ['url' => $default, 'admin' => Env::get('QSERVER_ADMIN'), 'admin_ca' => Env::get('QSERVER_ADMIN_CA')];
    }
}
