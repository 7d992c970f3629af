<?php

declare(strict_types=1);

namespace Qserver\Exception;

/** The request was not confirmed in time, and may have taken effect. */
class OutcomeUnknownException extends ConnectionException
{
}
