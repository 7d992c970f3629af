<?php

declare(strict_types=1);

namespace Qserver\Internal;

/**
 * Tells the lease keeper when to kill its worker process.
 *
 * @internal
 */
final class Watchdog
{
    /**
     * @param ?float $timeout seconds that a job may run
     * @param ?float $backoff applies to the killed job
     * @param ?resource $lifeline reaches end-of-file when the supervisor dies, or abandons the job
     * @param bool $alarm the worker enforces timeouts itself, with SIGALRM, and the keeper acts only if it is stuck
     * @param ?Deadline $deadline after it, an unfinished job is released without using an attempt
     */
    public function __construct(
        public readonly ?float $timeout = null,
        public readonly ?float $backoff = null,
        public readonly mixed $lifeline = null,
        public readonly bool $alarm = false,
        public readonly ?Deadline $deadline = null,
    ) {
    }
}
