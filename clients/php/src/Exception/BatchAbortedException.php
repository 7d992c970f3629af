<?php

declare(strict_types=1);

namespace Qserver\Exception;

/** The batch cannot be closed, because it was aborted. */
class BatchAbortedException extends RefusedException
{
}
