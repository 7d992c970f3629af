<?php

declare(strict_types=1);

namespace Qserver\Internal;

use Generator;
use Qserver\Url;

/**
 * Asks the addresses of a URL for their roles, one after another.
 *
 * PHP has only blocking DNS lookups. A name is therefore looked up only when a search gets to it, and the result, even
 * an empty one, is kept in proportion to its cost: for a second if it took a millisecond, and for 83 minutes after a
 * timeout of 5 seconds.
 *
 * @internal
 */
final class LeaderSearch
{
    private const LOOKUP_REUSE_FACTOR = 1000;

    /** @var array<int, array{list<Address>, float}> each host's addresses, and when they expire */
    private array $lookups = [];

    public function __construct(private readonly Url $url)
    {
    }

    /**
     * Yields instead of waiting. The caller must silence PHP's warnings.
     *
     * @return Generator<int, null, mixed, Address|string|null> the leader, RoleProbe::NO_CLUSTER, or null for neither
     */
    public function run(Address $inUse): Generator
    {
        $role = yield from RoleProbe::ask($this->url, $inUse);
        if ($role === 'leader' || $role === RoleProbe::NO_CLUSTER) {
            return $role === 'leader' ? $inUse : $role;
        }

        $asked = [$inUse->target => true];
        foreach (array_keys($this->url->hosts) as $index) {
            foreach (self::oneFamily($this->addressesOf($index), $inUse) as $address) {
                if (isset($asked[$address->target])) {
                    continue;
                }

                $asked[$address->target] = true;
                $role = yield from RoleProbe::ask($this->url, $address);
                if ($role === 'leader') {
                    return $address;
                }
            }
        }
        return null;
    }

    /** @return list<Address> */
    private function addressesOf(int $index): array
    {
        [$addresses, $expiry] = $this->lookups[$index] ?? [[], -INF];
        $start = Clock::now();
        if ($start < $expiry) {
            return $addresses;
        }

        $addresses = Address::resolveNumeric($index, $this->url->hosts[$index]);
        $this->lookups[$index] = [$addresses, $start + (Clock::now() - $start) * self::LOOKUP_REUSE_FACTOR];
        return $addresses;
    }

    /**
     * A name with both IPv4 and IPv6 addresses lists each server twice.
     *
     * @param list<Address> $addresses
     * @return array<Address>
     */
    private static function oneFamily(array $addresses, Address $inUse): array
    {
        $sameFamily = static fn (Address $address): bool => $address->isIpv6() === $inUse->isIpv6();
        return array_filter($addresses, $sameFamily) ?: $addresses;
    }
}
