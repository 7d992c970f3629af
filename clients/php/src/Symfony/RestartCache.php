<?php

declare(strict_types=1);

namespace Qserver\Symfony;

use Psr\Cache\CacheItemPoolInterface;
use Psr\Log\LoggerInterface;
use Qserver\Internal\Clock;

/**
 * Watches the cache through which messenger:stop-workers reaches a worker.
 *
 * phpredis does not revive a failed connection, and the cache reports a failed read as a miss. After an outage, the
 * worker would therefore ignore every deploy. Only a write tells whether the cache works.
 *
 * @internal
 */
final class RestartCache
{
    private const CHECK_SECONDS = 1;

    private float $nextCheck = 0;
    private bool $worked = false;

    public function __construct(
        private readonly ?CacheItemPoolInterface $pool,
        private readonly ?LoggerInterface $logger,
    ) {
    }

    /** A cache that has never worked is not lost, so a worker that starts during an outage keeps running. */
    public function isLost(): bool
    {
        if ($this->pool === null || Clock::now() < $this->nextCheck) {
            return false;
        }

        $works = $this->pool->deleteItem('qserver-probe');
        $lost = $this->worked && !$works;
        $this->worked = $works;
        $this->nextCheck = Clock::now() + self::CHECK_SECONDS;
        if ($lost) {
            $this->logger?->error('the cache has failed, so the worker exits rather than miss messenger:stop-workers');
        }
        return $lost;
    }
}
