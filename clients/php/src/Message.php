<?php

declare(strict_types=1);

namespace Qserver;

use DateTimeInterface;
use Qserver\Internal\HidesContent;

/** A message to enqueue. */
final class Message
{
    use HidesContent;

    /**
     * @param ?float $delay seconds until it can be delivered
     * @param ?int $priority 0 (first) to 4294967295; the default is 1024
     * @param ?int $ttl seconds until it expires
     * @param ?string $dedup discards the message if this ID repeats within the queue's dedup_window
     * @param ?string $trace up to 128 ASCII characters, such as a request ID
     * @param string|int|null $group shares the workers fairly with the queue's other groups
     * @param int|string|null $groupLimit the group's jobs that may run at once: a number, "ordered" or "none"
     * @param string|int|null $key identifies the job; an enqueue replaces the waiting message that has it
     * @param ?string $batch the batch to join, as Client::openBatch() returns it
     * @param ?DateTimeInterface $at replaces $delay with a time, by this machine's clock; a past one means now
     */
    public function __construct(
        public readonly string $queue,
        #[\SensitiveParameter] public readonly string $body,
        public readonly ?float $delay = null,
        public readonly ?int $priority = null,
        public readonly ?int $ttl = null,
        public readonly ?string $dedup = null,
        public readonly ?string $trace = null,
        public readonly string|int|null $group = null,
        public readonly int|string|null $groupLimit = null,
        public readonly string|int|null $key = null,
        public readonly ?string $batch = null,
        public readonly ?DateTimeInterface $at = null,
    ) {
    }
}
