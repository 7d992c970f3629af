<?php

declare(strict_types=1);

namespace Qserver\Laravel;

use Illuminate\Contracts\Bus\Dispatcher;
use Throwable;
use WeakReference;

/**
 * Tells a job that it has passed its middleware, and what its handler threw. Laravel has no event for the former, nor
 * for an exception that a middleware catches.
 *
 * @internal
 */
final class ObservedDispatcher
{
    /** @param WeakReference<QserverJob> $job it owns this object, and a cycle would keep its payload in memory */
    public function __construct(private readonly Dispatcher $dispatcher, private readonly WeakReference $job)
    {
    }

    public function dispatchNow(mixed $command, mixed $handler = null): mixed
    {
        $this->job->get()?->noteStart();
        try {
            $result = $this->dispatcher->dispatchNow($command, $handler);
            $this->job->get()?->noteReturn();
            return $result;
        } catch (Throwable $error) {
            if (!$command instanceof FollowUp) { // what remains of it may replace it
                $this->job->get()?->noteHandlerError($error);
            }
            throw $error;
        }
    }

    /** @param array<mixed> $arguments */
    public function __call(string $method, array $arguments): mixed
    {
        return $this->dispatcher->$method(...$arguments);
    }
}
