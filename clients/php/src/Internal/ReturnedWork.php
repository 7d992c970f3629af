<?php

declare(strict_types=1);

namespace Qserver\Internal;

use Fiber;
use Generator;
use LogicException;
use ReflectionMethod;

/** @internal */
final class ReturnedWork
{
    /**
     * Waits for the promises or futures that a handler returned. Throws for other unfinished work.
     * A then() with one parameter is a builder's, as in Laravel's batches: a promise's also takes an error callback.
     */
    public static function finish(mixed $result): void
    {
        foreach (array_filter(is_array($result) ? $result : [$result], is_object(...)) as $work) {
            $then = self::publicMethod($work, 'then');
            $isPromise = $then !== null && ($then->getNumberOfParameters() !== 1 || $then->isVariadic());
            $wait = self::publicMethod($work, 'await') ?? ($then === null ? null : self::publicMethod($work, 'wait'));

            if ($wait?->getNumberOfRequiredParameters() === 0) {
                $value = $wait->invoke($work);
                self::finish($value === $work ? null : $value);
            } elseif (
                $isPromise
                || $work instanceof Generator
                || ($work instanceof Fiber && !$work->isTerminated())
            ) {
                throw new LogicException('the handler returned unfinished work: ' . get_debug_type($work));
            }
        }
    }

    private static function publicMethod(object $object, string $name): ?ReflectionMethod
    {
        $method = method_exists($object, $name) ? new ReflectionMethod($object, $name) : null;
        return $method?->isPublic() ? $method : null;
    }
}
