<?php

declare(strict_types=1);

namespace Qserver;

use DateTimeImmutable;
use Qserver\Internal\HidesContent;
use Qserver\Internal\LeaseWatch;

/** One delivery of a message. The ID identifies the message, and the receipt this delivery. */
final class Job
{
    use HidesContent;

    /**
     * @param int $attempt starts at 1
     * @param int $flags the producer's memcached flags; see MemcachedValue
     * @param ?string $groupLimit the one that applies to its group: a number, "ordered" or "none"
     * @param bool $lastAttempt the queue's max_deliveries allows no further one
     * @param ?string $batch the reference of the unfinished batch that it belongs to
     * @param ?BatchStatus $batchResult the final status of the batch whose callback it is
     * @param DateTimeImmutable $enqueuedAt by the server's clock
     */
    public function __construct(
        #[\SensitiveParameter] public readonly string $body,
        public readonly string $queue,
        public readonly int $id,
        public readonly string $receipt,
        public readonly int $attempt = 1,
        public readonly ?string $trace = null,
        #[\SensitiveParameter] public readonly ?string $previousError = null,
        public readonly int $flags = 0,
        public readonly ?string $group = null,
        public readonly ?string $key = null,
        public readonly ?string $groupLimit = null,
        public readonly bool $lastAttempt = false,
        public readonly ?string $batch = null,
        public readonly ?BatchStatus $batchResult = null,
        public readonly DateTimeImmutable $enqueuedAt = new DateTimeImmutable(),
    ) {
    }

    /**
     * Reports whether a job of a Worker or Consumer was canceled, has lost its lease or must end for a shutdown. It
     * asks the server at most three times per lease. After true the job is not acked, so the handler can simply return.
     */
    public function isLost(): bool
    {
        return LeaseWatch::isLost($this);
    }
}
