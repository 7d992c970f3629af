<?php

declare(strict_types=1);

namespace Qserver\Exception;

/** The request was not confirmed, and may have taken effect. */
class OutcomeUnknownException extends ConnectionException
{
    /** @internal */
    public static function after(QserverException $cause): self
    {
        return new self("{$cause->getMessage()}; a reply was lost, so the outcome is unknown", 0, $cause);
    }
}
