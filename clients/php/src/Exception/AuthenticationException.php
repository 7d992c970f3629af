<?php

declare(strict_types=1);

namespace Qserver\Exception;

/** The credentials are missing or wrong. */
class AuthenticationException extends RefusedException
{
}
