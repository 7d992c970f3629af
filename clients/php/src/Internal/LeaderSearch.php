<?php

declare(strict_types=1);

namespace Qserver\Internal;

use Generator;
use Qserver\Url;

/**
 * Asks the addresses of a URL for their roles, one after another.
 *
 * PHP has only blocking DNS lookups. A name is therefore looked up only if no known address is the leader's. The
 * result, even an empty one, is kept in proportion to its cost: for a second if it took a millisecond, and for ten
 * minutes at most.
 *
 * @internal
 */
final class LeaderSearch
{
    /** What run() yields before a lookup, so that the caller can choose the moment. */
    public const LOOKUP = 'lookup';

    private const LOOKUP_REUSE_FACTOR = 1000;
    private const MAX_LOOKUP_REUSE = 600;

    /** @var array<int, array{list<Address>, float}> each host's addresses, and when they expire */
    private array $lookups = [];

    public function __construct(private readonly Url $url)
    {
    }

    /**
     * Yields instead of waiting. The caller must silence PHP's warnings.
     *
     * @return Generator<int, ?string, mixed, Address|string|null> the leader, RoleProbe::NO_CLUSTER, or null for neither
     */
    public function run(Address $inUse): Generator
    {
        $role = yield from RoleProbe::ask($this->url, $inUse);
        if ($role === 'leader' || $role === RoleProbe::NO_CLUSTER) {
            return $role === 'leader' ? $inUse : $role;
        }

        $asked = [$inUse->target => true];
        $known = array_filter(array_map($this->known(...), array_keys($this->url->hosts)), is_array(...));
        foreach (array_keys($known + $this->url->hosts) as $index) { // the known hosts come first
            if (!isset($known[$index])) {
                yield self::LOOKUP;
            }

            foreach (self::oneFamily($known[$index] ?? $this->lookUp($index), $inUse) as $address) {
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

    /** @return ?list<Address> null if the host needs a lookup */
    private function known(int $index): ?array
    {
        $host = $this->url->hosts[$index];
        if (!Address::isName($host)) {
            return Address::resolve($index, $host);
        }

        [$addresses, $expiry] = $this->lookups[$index] ?? [[], -INF];
        return Clock::now() < $expiry ? $addresses : null;
    }

    /** @return list<Address> */
    private function lookUp(int $index): array
    {
        $start = Clock::now();
        $addresses = Address::resolveNumeric($index, $this->url->hosts[$index]);

        $reuse = min((Clock::now() - $start) * self::LOOKUP_REUSE_FACTOR, self::MAX_LOOKUP_REUSE);
        $this->lookups[$index] = [$addresses, $start + $reuse];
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
