<?php

declare(strict_types=1);

namespace Qserver\Symfony;

use InvalidArgumentException;
use Symfony\Component\Messenger\Stamp\StampInterface;

/** Sets the options that Qserver\Message describes. */
final class QserverStamp implements StampInterface
{
    /** @param bool $unique replaces nothing, and drops the message while an unfinished one has its key */
    public function __construct(
        public readonly ?int $priority = null,
        public readonly ?int $ttl = null,
        public readonly ?string $dedup = null,
        public readonly ?string $trace = null,
        public readonly string|int|null $group = null,
        public readonly int|string|null $groupLimit = null,
        public readonly string|int|null $key = null,
        public readonly bool $unique = false,
    ) {
        if ($unique && $key === null) {
            throw new InvalidArgumentException('a unique message has no key: expected a key that identifies its job');
        }
    }
}
