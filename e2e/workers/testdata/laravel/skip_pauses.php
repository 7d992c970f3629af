<?php

// Makes the pauses of this process's workers take no time. Load it before the package first reads the clock.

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
}
