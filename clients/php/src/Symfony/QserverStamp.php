<?php

declare(strict_types=1);

namespace Qserver\Symfony;

use Symfony\Component\Messenger\Stamp\StampInterface;

/** Sets the options that Qserver\Message describes. Retries keep the priority and the trace. */
final class QserverStamp implements StampInterface
{
    public function __construct(
        public readonly ?int $priority = null,
        public readonly ?int $ttl = null,
        public readonly ?string $dedup = null,
        public readonly ?string $trace = null,
    ) {
    }
}
