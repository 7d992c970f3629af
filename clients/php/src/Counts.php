<?php

declare(strict_types=1);

namespace Qserver;

/** The number of a queue's messages in each state, and the age of the oldest ready one. */
final class Counts
{
    /** @param bool $blocked a pause or the limits of groups hold back all ready messages */
    public function __construct(
        public readonly int $ready,
        public readonly int $reserved,
        public readonly int $delayed,
        public readonly int $dead,
        public readonly int $ageMs,
        public readonly bool $blocked = false,
    ) {
    }
}
