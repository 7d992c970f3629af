<?php

declare(strict_types=1);

namespace Qserver\Internal;

/** @internal */
final class HostList
{
    /**
     * Splits a list at its commas, and ignores spaces around the items and a trailing comma.
     *
     * @return non-empty-list<string>
     */
    public static function split(#[\SensitiveParameter] string $list): array
    {
        return array_map(trim(...), explode(',', preg_replace('~,\s*$~D', '', $list)));
    }
}
