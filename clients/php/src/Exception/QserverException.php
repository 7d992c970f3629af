<?php

declare(strict_types=1);

namespace Qserver\Exception;

/** The base of this package's exceptions. */
class QserverException extends \RuntimeException
{
}
