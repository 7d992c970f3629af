<?php

declare(strict_types=1);

namespace Qserver\Internal\Outage;

/**
 * What a check has found out about a store.
 *
 * @internal
 */
enum Health: string
{
    case Writable = 'writable';
    /** Only a database has this state, since it may be read-only by design. Such a Redis is unavailable. */
    case ReadOnly = 'read-only';
    case Unavailable = 'unavailable';
    /** The check is not permitted or not supported, or the store is declared read-only. */
    case Unknown = 'unknown';
}
