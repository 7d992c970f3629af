<?php

declare(strict_types=1);

namespace Qserver\Exception;

/** The user lacks a permission. */
class PermissionException extends RefusedException
{
}
