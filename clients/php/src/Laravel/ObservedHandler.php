<?php

declare(strict_types=1);

namespace Qserver\Laravel;

use Illuminate\Contracts\Queue\Job;
use Illuminate\Queue\CallQueuedHandler;
use WeakReference;

/**
 * Laravel's handler, with an ObservedDispatcher.
 *
 * @internal
 */
final class ObservedHandler extends CallQueuedHandler
{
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

    /** A model may be missing only because a replica has taken the place of its database. */
    protected function handleModelNotFound(Job $job, mixed $e): mixed
    {
        return $job instanceof QserverJob && $job->isExcusedFor($e) ? null : parent::handleModelNotFound($job, $e);
    }
}
