<?php

declare(strict_types=1);

namespace Qserver\Laravel;

use Illuminate\Contracts\Container\Container;
use Illuminate\Queue\Events;
use Illuminate\Queue\Worker;
use ReflectionProperty;

/**
 * Follows Laravel's worker on behalf of the connections.
 *
 * The worker pops its queues one by one, in rounds, and omits paused ones. Waiting in each pop would delay the jobs of
 * the later queues, so only a round's last pop waits, on all of them. The latest empty round tells which pop is last.
 *
 * @internal
 */
final class WorkerListener
{
    /** @var ?list<string> the queues popped in this round; null outside of a round */
    private ?array $round = null;
    /** @var ?list<string> */
    private ?array $emptyRound = null;
    /** @var array<QserverJob> the popped jobs; there are several if a job runs a worker itself */
    private array $jobs = [];

    public function __construct(private readonly Container $app)
    {
    }

    /** @return array<class-string, callable> */
    public function subscribe(): array
    {
        return [
            Events\JobPopping::class => $this->onRound(...),
            Events\JobPopped::class => $this->onPopped(...),
            Events\JobExceptionOccurred::class => $this->onException(...),
            Events\JobTimedOut::class => $this->onTimeout(...),
        ];
    }

    /**
     * Notes a pop.
     *
     * @return ?list<string> the queues to wait on, if this pop ends the round
     */
    public function popping(string $queue): ?array
    {
        if ($this->round === null) {
            return null;
        }
        if ($this->round === $this->emptyRound) { // a queue was resumed
            $this->emptyRound = null;
        }
        $this->round[] = $queue;
        return $this->round === $this->emptyRound ? array_values(array_unique($this->round)) : null;
    }

    public function isPopping(): bool
    {
        return $this->round !== null;
    }

    public function isStopping(): bool
    {
        return $this->worker()?->shouldQuit === true;
    }

    /** Returns the name for the dashboard, if the worker was given a --name, for which Laravel has no accessor. */
    public function name(): ?string
    {
        $worker = $this->worker();
        $name = $worker === null ? null : (new ReflectionProperty(Worker::class, 'name'))->getValue($worker);
        return ($name ?? 'default') === 'default' ? null : "$name " . gethostname() . ':' . getmypid();
    }

    private function worker(): ?Worker
    {
        return $this->app->resolved('queue.worker') ? $this->app->make('queue.worker') : null;
    }

    private function onRound(Events\JobPopping $event): void
    {
        foreach ($this->jobs as $index => $job) {
            if (!$job->isRunning()) {
                $job->abandon('Unsettled: the handler neither deleted nor released the job');
                unset($this->jobs[$index]);
            }
        }
        $driver = "queue.connections.$event->connectionName.driver";
        if ($this->round === [] && $this->app->make('config')->get($driver) === 'qserver') {
            sleep(1); // all queues are paused, so no long poll keeps a worker with --sleep=0 from spinning
        }
        [$this->emptyRound, $this->round] = [$this->round ?: $this->emptyRound, []];
    }

    private function onPopped(Events\JobPopped $event): void
    {
        if ($event->job !== null) {
            $this->round = null;
        }
        if ($event->job instanceof QserverJob) {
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
            $event->job->abandon("Timeout: {$event->job->resolveName()} has timed out");
        }
    }
}
