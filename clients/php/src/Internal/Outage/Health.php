<?php

declare(strict_types=1);

namespace Qserver\Internal\Outage;

/**
 * What a check has found out about a store.
 *
 * @internal
 */
final class Health
{
    public const WRITABLE = 'writable';
    /** Only a database has this state, since it may be read-only by design. Such a Redis is unavailable. */
    public const READ_ONLY = 'read-only';
    public const UNAVAILABLE = 'unavailable';
    /** The check is not permitted or not supported, or the store is declared read-only. */
    public const UNKNOWN = 'unknown';
}
