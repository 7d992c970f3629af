<?php

declare(strict_types=1);

namespace Qserver\Exception;

/** An unfinished batch has the name. */
class BatchExistsException extends RefusedException
{
}
