<?php

declare(strict_types=1);

namespace Qserver\Exception;

/** A bulk enqueue stopped early. getPrevious() returns the cause. */
class BulkException extends QserverException
{
    /** @param array<int, ?int> $stored the IDs of the confirmed messages, by position in the input */
    public function __construct(public readonly array $stored, \Throwable $cause)
    {
        parent::__construct(sprintf('%s (messages confirmed: %d)', $cause->getMessage(), count($stored)), 0, $cause);
    }
}
