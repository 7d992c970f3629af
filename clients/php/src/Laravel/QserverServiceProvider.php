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

/**
 * Adds the queue driver "qserver", and a connection of that name.
 *
 * Besides extending Queue and Job, the driver relies on these private or undocumented parts of Laravel:
 * - WaitingJobs, Transactions: the records of "db.transactions", and the calls that a connection makes to that manager.
 * - The call stack, to recognize a batch's transaction (Transactions), a failover connection (QserverQueue) and
 *   Horizon's autoscaler (ReadyCounts).
 * - JobLock, LockNote: a cache's lock() goes through __call(), and so to a macro; the prefix "laravel_unique_job:";
 *   UniqueLock::getKey(), which is protected in Laravel 10; the context keys "laravel_unique_job_*".
 * - ObservedHandler: CallQueuedHandler's protected members, and the order of its steps.
 * - FollowUp, CountingRepository: Batch::$repository, and the serialized form of a chain.
 * - WaitingJobs, ObservedHandler, MessageGroup: a job's $debounceOwner and $uniqueLockOwner, and the fields of the jobs
 *   that wrap listeners, mail, notifications and broadcasts.
 * - QserverJob: the payload's fields, the worker's SIGALRM, and the order in which the worker calls a job.
 * - WorkerListener: Worker::$name, $paused and $shouldQuit; the order of pops; the key "illuminate:queue:restart".
 * - FatalPopException: the worker does not catch what an exception's report() throws.
 * - ApplicationStores: "db.factory", and a clone of the Redis manager.
 * - HorizonRecorder: Horizon's JobPayload, Stopwatch and events.
 */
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
        $events->listen(static fn (TransactionCommitting $event) => WaitingJobs::dropIfAborted($event->connection));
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
