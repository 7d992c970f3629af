<?php

declare(strict_types=1);

namespace Qserver\Laravel;

use Illuminate\Queue\CallQueuedHandler;

/**
 * Tells a job that it has passed its middleware, for which Laravel has no event.
 *
 * @internal
 */
final class ObservedHandler extends CallQueuedHandler
{
    /** Returns a substitute for Laravel's own handler, or null for any other. */
    public static function replacing(mixed $handler): ?self
    {
        return get_debug_type($handler) === CallQueuedHandler::class && method_exists($handler, 'resolveHandler')
            ? new self($handler->dispatcher, $handler->container)
            : null;
    }

    /** Laravel calls this directly before it runs the command. */
    protected function resolveHandler(mixed $job, mixed $command): mixed
    {
        if ($job instanceof QserverJob) {
            $job->noteStart();
        }
        return parent::resolveHandler($job, $command);
    }
}
