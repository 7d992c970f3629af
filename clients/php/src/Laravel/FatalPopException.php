<?php

declare(strict_types=1);

namespace Qserver\Laravel;

use RuntimeException;
use Throwable;

/**
 * Ends Laravel's worker with an error. The worker catches and reports whatever a pop throws, and then pops again, so
 * only an exception from the report can leave its loop.
 *
 * @internal
 */
final class FatalPopException extends RuntimeException
{
    public function __construct(private readonly Throwable $cause)
    {
        parent::__construct($cause->getMessage(), 0, $cause);
    }

    public function report(): never
    {
        throw $this->cause;
    }
}
