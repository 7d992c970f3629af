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
    public ?FollowUp $followUp = null;
    /** The command, as its payload has it. */
    private string $serialized = '';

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
        $this->serialized = $data['command'];
        try {
            return parent::call($job, $data);
        } catch (Throwable $error) {
            $remains = $this->followUp?->isDone() === false;
            if (!$remains || !$job instanceof QserverJob || !$job->finishWith($this->followUp, $error)) {
                throw $error;
            }
            return null;
        } finally {
            $this->followUp = null;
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
        if ($command instanceof FollowUp) {
            $this->followUp = $command;
            return parent::dispatchThroughMiddleware($job, $command);
        }

        $result = parent::dispatchThroughMiddleware($job, $command);
        $this->followUp = FollowUp::of($command, $this->serialized, (string) $job->uuid());
        return $result;
    }

    protected function ensureNextJobInChainIsDispatched(mixed $command): void
    {
        $this->followUp->lockHolder = null;
        $this->followUp->continueChain(fn () => parent::ensureNextJobInChainIsDispatched($command));
    }

    protected function ensureSuccessfulBatchJobIsRecorded(mixed $command): void
    {
        $this->followUp->batch === null
            ? parent::ensureSuccessfulBatchJobIsRecorded($command)
            : $this->followUp->recordSuccess($command->batch());
    }

    /** A model may be missing only because a replica has taken the place of its database. */
    protected function handleModelNotFound(Job $job, mixed $e): mixed
    {
        return $job instanceof QserverJob && $job->isExcusedFor($e) ? null : parent::handleModelNotFound($job, $e);
    }
}
