<?php

declare(strict_types=1);

namespace Qserver\Laravel;

use Qserver\Internal\HidesContent;

/**
 * A job on its way into a pipeline, with what Laravel's events report about it.
 *
 * @internal
 */
final class Dispatch
{
    use HidesContent;

    /**
     * @param mixed $job only its class, if nothing will need the object
     * @param string $body the payload
     * @param mixed $queue as the application has given it
     * @param string $queueName on the server
     */
    public function __construct(
        public readonly mixed $job,
        #[\SensitiveParameter] public readonly string $body,
        public readonly mixed $delay,
        public readonly mixed $queue,
        public readonly string $queueName,
        public readonly ?JobLock $lock,
    ) {
    }
}
