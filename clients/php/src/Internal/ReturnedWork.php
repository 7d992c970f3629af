<?php

declare(strict_types=1);

namespace Qserver\Internal;

use Fiber;
use Generator;
use LogicException;

/** @internal */
final class ReturnedWork
{
    /** Waits for the promises or futures that a handler returned. Throws for other unfinished work. */
    public static function finish(mixed $result): void
    {
        foreach (array_filter(is_array($result) ? $result : [$result], is_object(...)) as $work) {
            if (method_exists($work, 'await')) {
                self::finish($work->await());
            } elseif (method_exists($work, 'then') && method_exists($work, 'wait')) {
                self::finish($work->wait());
            } elseif (
                method_exists($work, 'then')
                || $work instanceof Generator
                || ($work instanceof Fiber && !$work->isTerminated())
            ) {
                throw new LogicException('the handler returned unfinished work: ' . get_debug_type($work));
            }
        }
    }
}
