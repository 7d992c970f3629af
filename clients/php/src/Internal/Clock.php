<?php

declare(strict_types=1);

namespace Qserver\Internal;

/** @internal */
final class Clock
{
    /** Returns monotonic seconds, comparable between processes. */
    public static function now(): float
    {
        return hrtime(true) / 1e9;
    }

    /** Returns a random time of up to $seconds. Unlike with mt_rand(), forked processes get different ones. */
    public static function jitter(float $seconds): float
    {
        return $seconds * random_int(0, 1_000_000) / 1e6;
    }

    /** Sleeps with jitter for a time that doubles with each failure, up to a second or the limit. */
    public static function backOff(int $failures, float $limit = 1): void
    {
        $seconds = max(0, min($limit, 1, 0.025 * 2 ** min($failures, 6)));
        usleep((int) ($seconds * random_int(500_000, 1_000_000)));
    }
}
