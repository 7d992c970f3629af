<?php

declare(strict_types=1);

namespace Qserver;

/** A batch's progress or result. The total is the sum of pending, done, dead and removed. */
final class BatchStatus
{
    /**
     * @param string $batch its reference
     * @param string $state "open", "closed" or "aborted"
     * @param int $openedMs a Unix time
     * @param bool $canceled the batch was canceled, not merely aborted
     */
    public function __construct(
        public readonly string $batch,
        public readonly int $id,
        public readonly string $state,
        public readonly int $total,
        public readonly int $pending,
        public readonly int $done,
        public readonly int $dead,
        public readonly int $removed,
        public readonly bool $succeeded,
        public readonly int $openedMs,
        public readonly bool $canceled = false,
    ) {
    }
}
