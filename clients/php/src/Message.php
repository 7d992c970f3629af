<?php

declare(strict_types=1);

namespace Qserver;

/** A message to enqueue. */
final class Message
{
    /**
     * @param ?float $delay seconds until it can be delivered
     * @param ?int $priority 0 (first) to 4294967295; the default is 1024
     * @param ?int $ttl seconds until it expires
     * @param ?string $dedup discards the message if this ID repeats within the queue's dedup_window
     * @param ?string $trace up to 128 ASCII characters, such as a request ID
     */
    public function __construct(
        public readonly string $queue,
        public readonly string $body,
        public readonly ?float $delay = null,
        public readonly ?int $priority = null,
        public readonly ?int $ttl = null,
        public readonly ?string $dedup = null,
        public readonly ?string $trace = null,
    ) {
    }
}
