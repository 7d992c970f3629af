<?php

declare(strict_types=1);

namespace Qserver\Exception;

/** The batch has finished, or was never opened. */
class BatchNotFoundException extends RefusedException
{
}
