<?php

declare(strict_types=1);

namespace Qserver\Internal;

/**
 * One server. A host name with several IP addresses stands for several.
 *
 * @internal
 */
final class Address
{
    /** Matches an IP address or the path of a Unix socket, which need no DNS. */
    private const NUMERIC = '~^([/[]|[\d.]+:)~';

    /** @var array<string, list<string>> the IP addresses from each name's latest successful lookup */
    private static array $remembered = [];

    /** The next round ends with this server, instead of beginning with it. */
    public bool $failed = false;

    /**
     * @param int $index the host's position in its list
     * @param string $host "host:port" or the path of a Unix socket, as configured
     * @param string $target what to connect to, in the same form
     * @param bool $alone the host has no other address
     * @param bool $aloneInFamily it has no other of the same IP version
     */
    public function __construct(
        public readonly int $index,
        public readonly string $host,
        public readonly string $target,
        public readonly bool $alone = true,
        public readonly bool $aloneInFamily = true,
    ) {
    }

    /** @return list<self> the remembered ones, if any, when the name cannot be resolved */
    public static function resolve(int $index, string $host): array
    {
        if (preg_match(self::NUMERIC, $host)) {
            return [new self($index, $host, $host)];
        }

        $name = explode(':', $host)[0];
        $found = self::lookUp($name);
        self::remember($name, $found);
        $ips = $found ?: self::$remembered[$name] ?? [];
        if (!function_exists('socket_addrinfo_lookup')) { // only PHP's own lookup finds the IPv6 addresses
            $ips = count($found) === 1 ? [$name] : [...$ips, $name];
        }
        return self::list($index, $host, $ips);
    }

    /** @return list<self> to which PHP connects without another lookup; the remembered ones if this fails or is late */
    public static function current(int $index, string $host, float $timeout): array
    {
        if (preg_match(self::NUMERIC, $host)) {
            return [new self($index, $host, $host)];
        }

        $name = explode(':', $host)[0];
        self::remember($name, Lookup::collect($name, 0) ?? []); // an earlier call's, which may be long outdated
        self::remember($name, Lookup::within($timeout, $name));
        return self::list($index, $host, self::$remembered[$name] ?? []);
    }

    public function isIpv6(): bool
    {
        return $this->target[0] === '[';
    }

    /** @return list<string> IP addresses, and the name itself for those that only PHP's own lookup can reach */
    public static function lookUp(string $name): array
    {
        if (!function_exists('socket_addrinfo_lookup')) {
            return function_exists('gethostbynamel') ? (@gethostbynamel($name) ?: []) : []; // finds no IPv6 address
        }
        $ips = [];
        foreach (@socket_addrinfo_lookup($name, null, ['ai_socktype' => SOCK_STREAM]) ?: [] as $info) {
            $found = socket_addrinfo_explain($info)['ai_addr'];
            $ip = $found['sin_addr'] ?? "[{$found['sin6_addr']}]";
            $ips[] = str_starts_with($ip, '[fe80:') ? $name : $ip; // a link-local address is listed without its zone
        }
        return $ips;
    }

    /** @param list<string> $ips */
    private static function remember(string $name, array $ips): void
    {
        if ($numeric = array_diff($ips, [$name])) {
            self::$remembered[$name] = array_values($numeric);
        }
    }

    /**
     * @param list<string> $ips
     * @return list<self>
     */
    private static function list(int $index, string $host, array $ips): array
    {
        $port = explode(':', $host)[1];
        $ips = array_unique($ips);
        $ipv6 = count(preg_grep('/^\[/', $ips));

        $addresses = [];
        foreach ($ips as $ip) {
            $inFamily = $ip[0] === '[' ? $ipv6 : count($ips) - $ipv6;
            $addresses[] = new self($index, $host, "$ip:$port", count($ips) === 1, $inFamily === 1);
        }
        return $addresses;
    }
}
