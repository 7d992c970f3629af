<?php

declare(strict_types=1);

namespace Qserver\Exception;

/** The server refused the request. If that is an enqueue, the message is not stored. */
class RefusedException extends QserverException
{
}
