<?php

declare(strict_types=1);

namespace Qserver\Exception;

/** No server could handle the request in time. */
class ConnectionException extends QserverException
{
}
