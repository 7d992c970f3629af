<?php

declare(strict_types=1);

namespace Qserver\Laravel;

use Illuminate\Bus\Batchable;
use Illuminate\Contracts\Queue\Job;
use Illuminate\Contracts\Queue\ShouldBeUniqueUntilProcessing;
use Illuminate\Database\Eloquent\ModelNotFoundException;
use Illuminate\Queue\CallQueuedHandler;
use Qserver\Exception\JobCanceledException;
use Qserver\Exception\QserverException;
use ReflectionMethod;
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
    /** The running command. Its job clears this when it ends, because the two refer to each other. */
    public ?object $command = null;
    /** The command, as its payload has it. */
    private string $serialized = '';
    /** After this, the unique lock may be a newer dispatch's. */
    private bool $releasedLock = false;
    private bool $continuedChain = false;
    private bool $hasCounted = false;
    /** The message's job key, if it holds a unique lock. */
    private ?string $lockKey = null;
    private ?LockNote $note = null;

    /** Returns a substitute for Laravel's own handler, or null for any other. */
    public static function replacing(mixed $handler, QserverJob $job): ?self
    {
        if (get_debug_type($handler) !== CallQueuedHandler::class) {
            return null;
        }

        $observed = new self($handler->dispatcher, $handler->container);
        $observed->dispatcher = new ObservedDispatcher($handler->dispatcher, WeakReference::create($job));
        $observed->lockKey = $job->lockKey();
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
            $this->hasCounted = $this->hasCounted();
            $this->followUp = null;
            $this->note?->markStopped($this->lockKey);
        }
    }

    /** Reports whether the job's batch has counted its success. */
    public function hasCounted(): bool
    {
        return $this->followUp?->hasCounted() ?? $this->hasCounted;
    }

    /**
     * @param string $serialized a unique job, as its payload has it
     * @param bool $retried an earlier attempt may have released a lock that lasts only until the job starts
     */
    public function releaseLockOf(string $serialized, bool $retried = false): void
    {
        if ($this->releasedLock) {
            return;
        }

        try {
            $command = $this->restore($serialized);
            $isOwned = ($command->uniqueLockOwner ?? '') !== ''; // Laravel then releases only this job's lock
            if (!$retried || $isOwned || !$this->unlocksAtStart($command)) {
                $this->ensureUniqueJobLockIsReleased($command);
            }
        } catch (ModelNotFoundException $error) { // the job may have deleted its model
            method_exists(parent::class, 'ensureUniqueJobLockIsReleasedViaContext') // since Laravel 11
                ? $this->ensureUniqueJobLockIsReleasedViaContext()
                : report(new QserverException("a finished job's unique lock was not released", 0, $error));
        }
    }

    /** Does what failed() does after releasing the lock, but counts no member twice. */
    public function failCanceled(string $serialized, string $uuid, JobCanceledException $reason, ?Job $job = null): void
    {
        $command = $this->restore($serialized);
        if ($job !== null) {
            $this->setJobInstanceIfNecessary($job, $command);
        }

        $batch = isset(class_uses_recursive($command)[Batchable::class]) ? $command->batch() : null;
        if ($batch !== null) {
            foreach (array_diff($this->membersEndingWith($command, $uuid), $batch->failedJobIds) as $member) {
                $batch->recordFailedJob($member, $reason);
            }
        }

        $this->ensureChainCatchCallbacksAreInvoked($uuid, $command, $reason);
        if (method_exists($command, 'failed')) {
            $command->failed($reason);
        }
    }

    protected function dispatchThroughMiddleware(Job $job, mixed $command): mixed
    {
        if ($command instanceof FollowUp) {
            $this->followUp = $command;
            return parent::dispatchThroughMiddleware($job, $command);
        }

        $this->command = $command;
        if ($this->lockKey !== null && $job instanceof QserverJob && !$this->unlocksAtStart($command)) {
            $this->note = LockNote::of($command);
            $this->note?->markRunning($this->lockKey, $job->secondsUntilKilled());
        }

        $result = null;
        try {
            $result = $this->dispatchAndEndTransactions($job, $command);
        } catch (Throwable $error) {
            if (!$job instanceof QserverJob || !$job->hasReturned() || self::mayUndoWork($command)) {
                throw $error;
            }
            $job->finishDespite($error);
        }

        if ($job instanceof QserverJob) {
            $job->withholdSuccessIfCanceled();
        }
        $this->followUp = FollowUp::of($command, $this->serialized, (string) $job->uuid());
        return $result;
    }

    protected function ensureUniqueJobLockIsReleased(mixed $command): void
    {
        parent::ensureUniqueJobLockIsReleased($command);
        $this->releasedLock = true;
        if ($this->lockKey !== null && !$command instanceof FollowUp) {
            LockNote::of($command)?->remove($this->lockKey);
        }
    }

    /** Laravel finds the lock of a job whose model is missing in the job's context. */
    protected function ensureUniqueJobLockIsReleasedViaContext(): void
    {
        parent::ensureUniqueJobLockIsReleasedViaContext();
        if ($this->lockKey !== null) {
            LockNote::ofContext()?->remove($this->lockKey);
        }
    }

    protected function ensureNextJobInChainIsDispatched(mixed $command): void
    {
        $this->followUp->lockHolder = null;
        $this->followUp->continueChain(fn () => parent::ensureNextJobInChainIsDispatched($command));
        $this->continuedChain = true;
    }

    protected function ensureSuccessfulBatchJobIsRecorded(mixed $command): void
    {
        $this->followUp->batch === null
            ? parent::ensureSuccessfulBatchJobIsRecorded($command)
            : $this->followUp->recordSuccess($command->batch());
    }

    /** Returns a fresh command, as Laravel's callbacks expect, or the running one if its model has been deleted. */
    private function restore(string $serialized): object
    {
        try {
            return $this->getCommand(['command' => $serialized]);
        } catch (ModelNotFoundException $error) {
            return $this->command ?? throw $error;
        }
    }

    /**
     * Returns IDs for a canceled member and the later jobs of its chain, for which its batch would wait for ever. After
     * a failure, Laravel leaves those to queue:retry. They stay serialized, because their models may be gone.
     *
     * @return list<string>
     */
    private function membersEndingWith(object $command, string $uuid): array
    {
        $members = [$uuid];
        foreach ($this->continuedChain ? [] : $command->chained ?? [] as $position => $later) {
            if (str_contains($later, serialize('batchId') . serialize($command->batchId))) {
                $members[] = "$uuid-$position";
            }
        }
        return $members;
    }

    /** A transaction that stayed open would hold back every job that the worker dispatches afterwards. */
    private function dispatchAndEndTransactions(Job $job, mixed $command): mixed
    {
        $levels = Transactions::levels($this->container);
        try {
            return parent::dispatchThroughMiddleware($job, $command);
        } finally {
            if (Transactions::rollBack($this->container, $levels)) {
                $this->container->make('log')
                    ->warning("qserver: {$job->resolveName()} has left a transaction open, which was rolled back");
            }
        }
    }

    /**
     * Reports whether a middleware's error may have cost the work of a handler that has returned, as a failed commit
     * does. Laravel's own middleware only releases locks and resets counters by then.
     */
    private static function mayUndoWork(object $command): bool
    {
        $declared = method_exists($command, 'middleware') ? $command->middleware() : [];
        foreach (array_merge($declared, $command->middleware ?? []) as $middleware) {
            $hasHandle = is_object($middleware) && method_exists($middleware, 'handle');
            $class = $hasHandle ? (new ReflectionMethod($middleware, 'handle'))->class : '';
            if (!str_starts_with($class, 'Illuminate\Queue\Middleware\\')) {
                return true;
            }
        }
        return false;
    }

    private function unlocksAtStart(object $command): bool
    {
        return method_exists($this, 'commandShouldBeUniqueUntilProcessing') // newer versions have unique listeners
            ? $this->commandShouldBeUniqueUntilProcessing($command)
            : $command instanceof ShouldBeUniqueUntilProcessing;
    }
}
