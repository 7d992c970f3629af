<?php

declare(strict_types=1);

namespace Qserver\Exception;

/** The body exceeds the server's -max-item-size. */
class TooLargeException extends RefusedException
{
}
