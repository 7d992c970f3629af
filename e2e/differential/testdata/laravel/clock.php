<?php

// A worker that loads this file skips its pauses. Its give-backs take the time from the variable NOW, if set.

namespace Qserver\Internal {
    function hrtime(bool $asNumber): int
    {
        return \hrtime($asNumber) + 1000 * ($GLOBALS['skippedMicroseconds'] ?? 0);
    }
}

namespace Qserver\Internal\Outage {
    function usleep(int $microseconds): void
    {
        $GLOBALS['skippedMicroseconds'] = ($GLOBALS['skippedMicroseconds'] ?? 0) + $microseconds;
    }

    function time(): int
    {
        return (int) getenv('NOW') ?: \time();
    }
}
