<?php

declare(strict_types=1);

namespace Qserver\Laravel;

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
}
