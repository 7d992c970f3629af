<?php

declare(strict_types=1);

namespace Qserver\Exception;

/** The queue is full or paused. */
class NotStoredException extends RefusedException
{
}
