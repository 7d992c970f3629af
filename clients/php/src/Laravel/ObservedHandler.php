<?php

declare(strict_types=1);

namespace Qserver\Laravel;

use Illuminate\Contracts\Queue\Job;
use Illuminate\Database\Eloquent\ModelNotFoundException;
use Illuminate\Queue\CallQueuedHandler;
use Qserver\Exception\QserverException;
use Throwable;
use WeakReference;

/**
 * Laravel's handler, with an ObservedDispatcher. It leaves the steps that an outage prevents to a FollowUp.
 *
 * @internal
 */
final class ObservedHandler extends CallQueuedHandler
{
    /** Set once the handler and its middleware have returned. The latter may yet fail to commit the handler's work. */
    private ?object $finished = null;
    /** Laravel has not got past the release of the unique lock. */
    private bool $holdsLock = true;
    /** @var list<string> the rest of the chain, until Laravel has dispatched it */
    private array $chained = [];

    /** Returns a substitute for Laravel's own handler, or null for any other. */
    public static function replacing(mixed $handler, QserverJob $job): ?self
    {
        if (get_debug_type($handler) !== CallQueuedHandler::class) {
            return null;
        }

        $observed = new self($handler->dispatcher, $handler->container);
        $observed->dispatcher = new ObservedDispatcher($handler->dispatcher, WeakReference::create($job));
        return $observed;
    }

    /** @param array<string, mixed> $data */
    public function call(Job $job, array $data): mixed
    {
        try {
            return parent::call($job, $data);
        } catch (Throwable $error) {
            $followUps = $this->finished === null || $this->finished instanceof FollowUp ? [] : array_filter([
                FollowUp::ofLockAndChain($this->finished, $data['command'], $this->holdsLock, $this->chained),
                FollowUp::ofBatch($this->finished, (string) $job->uuid()),
            ]);
            if ($followUps === [] || !$job instanceof QserverJob || !$job->finishWith($followUps, $error)) {
                throw $error;
            }
            return null;
        } finally {
            $this->finished = null; // it refers to the job, and a cycle would keep the payload in memory
        }
    }

    /** @param string $serialized a unique job, as its payload has it */
    public function releaseLockOf(string $serialized): void
    {
        try {
            $this->ensureUniqueJobLockIsReleased($this->getCommand(['command' => $serialized]));
        } catch (ModelNotFoundException $error) { // the job may have deleted its model
            method_exists($this, 'ensureUniqueJobLockIsReleasedViaContext') // since Laravel 11
                ? $this->ensureUniqueJobLockIsReleasedViaContext()
                : report(new QserverException("a finished job's unique lock was not released", 0, $error));
        }
    }

    protected function dispatchThroughMiddleware(Job $job, mixed $command): mixed
    {
        $result = parent::dispatchThroughMiddleware($job, $command);
        $this->finished = $command;
        $this->chained = method_exists($command, 'dispatchNextJobInChain') ? (array) ($command->chained ?? []) : [];
        return $result;
    }

    protected function ensureNextJobInChainIsDispatched(mixed $command): void
    {
        $this->holdsLock = false;
        parent::ensureNextJobInChainIsDispatched($command);
        $this->chained = [];
    }

    /** A model may be missing only because a replica has taken the place of its database. */
    protected function handleModelNotFound(Job $job, mixed $e): mixed
    {
        return $job instanceof QserverJob && $job->isExcusedFor($e) ? null : parent::handleModelNotFound($job, $e);
    }
}
