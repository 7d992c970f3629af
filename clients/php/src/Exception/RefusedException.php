<?php

declare(strict_types=1);

namespace Qserver\Exception;

/** The server refused the request. */
class RefusedException extends QserverException
{
}
