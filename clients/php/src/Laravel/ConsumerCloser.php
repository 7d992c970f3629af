<?php

declare(strict_types=1);

namespace Qserver\Laravel;

use Qserver\Consumer;
use WeakReference;

/**
 * Ends a consumer's helper process when the application is flushed, as after each test. Laravel has no event for that,
 * and its signal handlers keep the consumer alive. Only the container refers to this object.
 *
 * @internal
 */
final class ConsumerCloser
{
    /** @var WeakReference<Consumer> */
    private readonly WeakReference $consumer;

    public function __construct(Consumer $consumer)
    {
        $this->consumer = WeakReference::create($consumer);
    }

    public function __destruct()
    {
        $consumer = $this->consumer->get();
        if ($consumer?->held() === []) {
            $consumer->close();
        }
    }
}
