<?php

declare(strict_types=1);

namespace Qserver\Laravel;

use Illuminate\Console\Events\CommandStarting;
use Illuminate\Contracts\Container\Container;
use Illuminate\Contracts\Foundation\Application;
use Illuminate\Database\Events\TransactionCommitting;
use Illuminate\Queue\Events;
use Illuminate\Queue\Worker;
use Qserver\Consumer;
use Qserver\Internal\Clock;
use Qserver\Internal\Host;
use Qserver\Internal\Outage\Guard;
use ReflectionProperty;
use Throwable;

/**
 * Follows Laravel's worker on behalf of the connections.
 *
 * The worker pops its queues one by one, in rounds, and omits paused ones. Waiting in each pop would delay the jobs of
 * the later queues, so only a round's last pop waits, on all of them. The latest empty round tells which pop is last:
 * the one that completes the same set of queues, since Worker::popUsing() may vary their order.
 *
 * @internal
 */
final class WorkerListener
{
    private const REFUSED_LOGIN = '/authentication failed|to log in|Access denied|Login failed|NOAUTH|WRONGPASS/';

    /** A round has begun, and has not found a job. */
    private bool $inRound = false;
    /** @var list<string> the queues popped in this round */
    private array $round = [];
    /** @var list<string> the queues of the latest round that found no job, if they are known */
    private array $emptyRound = [];
    /** How many rounds in a row have ended with neither a job nor a wait. */
    private int $spins = 0;
    /** This round has included a long poll or a sleep. */
    private bool $waited = false;
    private string $connection = '';
    /** The time of the last queue:restart, as of the worker's first wait. It is null if there was none. */
    private mixed $lastRestart = null;
    private bool $lastRestartKnown = false;
    /** @var array<QserverJob> the popped jobs; there are several if a job runs a worker itself */
    private array $jobs = [];
    private ?Guard $guard = null;
    private ?ApplicationStores $stores = null;
    /** @var list<string> from the worker's --queue */
    public array $queues = [];
    /** When the worker's --max-time is over. */
    private float $deadline = INF;
    /** The worker's --backoff. */
    private string $backoff = '';

    public function __construct(private readonly Container $app)
    {
    }

    /** @return array<class-string, callable> */
    public function subscribe(): array
    {
        return [
            CommandStarting::class => $this->onCommand(...),
            Events\JobPopping::class => $this->onRound(...),
            Events\JobPopped::class => $this->onPopped(...),
            Events\JobExceptionOccurred::class => $this->onException(...),
            Events\JobTimedOut::class => $this->onTimeout(...),
            Events\WorkerStopping::class => $this->onStopping(...),
        ];
    }

    /**
     * Notes a pop.
     *
     * @return ?list<string> the queues to wait on, if this pop ends the round
     */
    public function popping(string $queue): ?array
    {
        if (!$this->inRound) {
            return null;
        }

        if ($this->isRoundComplete()) { // a queue was resumed
            $this->emptyRound = [];
        }
        $this->round[] = $queue;
        return $this->isRoundComplete() ? array_values(array_unique($this->round)) : null;
    }

    public function beforeWait(): void
    {
        $this->waited = true;
        $this->spins = 0;
        if (!$this->lastRestartKnown) {
            $this->lastRestart = $this->restartTime();
            $this->lastRestartKnown = true;
        }
    }

    /**
     * Repeats the checks that the worker made before a wait. Otherwise, a job that is dispatched after a deploy could
     * run on the old code. If the worker overrides one, as with --force, its next round takes the job without a wait.
     */
    public function mayStart(string $queue): bool
    {
        if (!$this->waited) {
            return true;
        }

        if ($this->worker()?->paused) {
            return false;
        }
        if ($this->app instanceof Application && $this->app->isDownForMaintenance()) {
            return false;
        }
        if (!$this->lastRestartKnown || $this->lastRestart !== $this->restartTime()) {
            return false;
        }

        $manager = $this->app->make('queue');
        $pausable = self::polls('pausable') && method_exists($manager, 'isPaused');
        // The arguments are named, because Laravel 14 changes their order.
        return !$pausable || !$manager->isPaused(connection: $this->connection, queue: $queue);
    }

    /**
     * Reports whether a pop that has spent a while passing jobs over may go on, with the checks of mayStart(). If it
     * returns instead, the worker tries its other queues, and then takes them all for empty.
     */
    public function mayProlongPop(): bool
    {
        if (count($this->queues) > 1 || Clock::now() >= $this->deadline) {
            return false;
        }

        $this->beforeWait();
        return true;
    }

    public function isPopping(): bool
    {
        return $this->inRound;
    }

    public function isStopping(): bool
    {
        return $this->worker()?->shouldQuit === true;
    }

    public function guard(): Guard
    {
        $this->stores ??= new ApplicationStores($this->app);
        return $this->guard ??= new Guard(
            $this->stores->all,
            $this->stores->disconnect(...),
            $this->isStopping(...),
            fn (string $message): mixed => $this->app->make('log')->warning("qserver: $message"),
        );
    }

    /**
     * Holds up the worker during a pause, and makes its loop's checks meanwhile. The loop itself would take the pause
     * for an empty queue, and would crash if its cache is in the store that is down.
     *
     * @param list<string> $queues
     */
    public function sitOutPause(Consumer $consumer, array $queues): void
    {
        while ($this->guard->isPaused() && !$this->isStopping()) {
            $this->guard->wait($consumer, $queues);
            $this->guard->recover();
            if ($this->mustLeavePause()) {
                $this->app->make('queue.worker')->shouldQuit = true;
            }
        }
        $this->guard->recover();
    }

    /** Returns the name for the dashboard, if the worker was given a --name, for which Laravel has no accessor. */
    public function name(): ?string
    {
        $worker = $this->worker();
        $name = $worker === null ? null : (new ReflectionProperty(Worker::class, 'name'))->getValue($worker);
        return ($name ?? 'default') === 'default' ? null : "$name " . Host::processName();
    }

    /** Passes the event to the follow-up of a job that is finishing. */
    public function observe(Events\JobQueued|TransactionCommitting $event): void
    {
        foreach ($this->jobs as $job) {
            $handler = $job->getResolvedJob();
            if ($handler instanceof ObservedHandler) {
                $handler->followUp?->observe($event);
            }
        }
    }

    private function isRoundComplete(): bool
    {
        return $this->emptyRound !== []
            && count($this->round) === count($this->emptyRound)
            && array_count_values($this->round) == array_count_values($this->emptyRound);
    }

    /** Prolongs the pause while the cache is unreadable, because Laravel cannot take a job without it. */
    private function mustLeavePause(): bool
    {
        if ($this->isStopping() || Clock::now() >= $this->deadline) {
            return true;
        }

        try {
            if (!$this->stores->holdsCacheAndHangs($this->guard->down)) {
                $this->beforeWait();
                return $this->lastRestart !== $this->restartTime();
            }
        } catch (Throwable $error) {
            if (preg_match(self::REFUSED_LOGIN, $error->getMessage())) { // only a new process has the new password
                return true;
            }
        }
        $this->guard->pause();
        return false;
    }

    private function restartTime(): mixed
    {
        return self::polls('restartable') ? $this->app->make('cache.store')->get('illuminate:queue:restart') : null;
    }

    /** Since Laravel 12, Worker::$restartable and Worker::$pausable can keep the worker from reading the cache. */
    private static function polls(string $flag): bool
    {
        return !property_exists(Worker::class, $flag) || Worker::${$flag};
    }

    private function worker(): ?Worker
    {
        return $this->app->resolved('queue.worker') ? $this->app->make('queue.worker') : null;
    }

    /** Older versions of Laravel have no event with the options of a running worker. */
    private function onCommand(CommandStarting $event): void
    {
        if (in_array($event->command, ['queue:work', 'horizon:work'], true)) {
            $this->queues = array_filter(explode(',', (string) $event->input->getParameterOption('--queue')));
            $this->deadline = Clock::now() + ((float) $event->input->getParameterOption('--max-time') ?: INF);
            $this->backoff = (string) $event->input->getParameterOption('--backoff');
        }
    }

    private function onRound(Events\JobPopping $event): void
    {
        foreach ($this->jobs as $index => $job) {
            if (!$job->isRunning()) {
                $job->abandon('Unsettled: the handler neither deleted nor released the job');
                $job->sitOutOutage(); // it may have failed outside its handler
                unset($this->jobs[$index]);
            }
        }

        $this->guard?->recover();

        $this->connection = (string) $event->connectionName;
        $this->waited = false;
        if ($this->inRound) {
            $this->endEmptyRound();
        } else {
            $this->spins = 0;
        }

        $this->inRound = true;
        $this->round = [];
    }

    private function endEmptyRound(): void
    {
        $allPaused = $this->round === [];
        $this->spins++;

        // Without a long poll, a worker with --sleep=0 would spin: all queues are paused, or each round has other ones.
        $wouldSpin = $allPaused || $this->spins > 2;
        if ($wouldSpin && $this->usesQserver()) {
            $this->beforeWait();
            usleep($allPaused ? 1_000_000 : 100_000);
        }

        if (!$allPaused) {
            $this->emptyRound = $this->round;
        }
    }

    /** A failover connection pops from the first of its connections. */
    private function usesQserver(): bool
    {
        $connections = $this->app->make('config')->get('queue.connections');
        $name = $connections[$this->connection]['connections'][0] ?? $this->connection;
        return ($connections[$name]['driver'] ?? null) === 'qserver';
    }

    private function onStopping(): void
    {
        $this->lastRestartKnown = false;
        $this->waited = false;
    }

    private function onPopped(Events\JobPopped $event): void
    {
        if ($event->job !== null) {
            $this->inRound = false;
            $this->waited = false;
        }
        if ($event->job instanceof QserverJob) {
            $event->job->notePopByWorker($this->backoff);
            $this->jobs[] = $event->job;
        }
    }

    private function onException(Events\JobExceptionOccurred $event): void
    {
        if ($event->job instanceof QserverJob) {
            $event->job->noteException($event->exception);
        }
    }

    /** The worker kills itself next. */
    private function onTimeout(Events\JobTimedOut $event): void
    {
        if ($event->job instanceof QserverJob) {
            $event->job->abandonAfterTimeout();
        }
    }
}
