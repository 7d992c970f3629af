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
    /** The next round ends with this server, instead of beginning with it. */
    public bool $failed = false;

    /**
     * @param int $index the host's position in its list
     * @param string $host "host:port" or the path of a Unix socket, as configured
     * @param string $target what to connect to, in the same form
     * @param bool $alone the host has no other address
     */
    public function __construct(
        public readonly int $index,
        public readonly string $host,
        public readonly string $target,
        public readonly bool $alone = true,
    ) {
    }

    /** @return list<self> empty if the name cannot be resolved */
    public static function resolve(int $index, string $host): array
    {
        if (preg_match('~^([/[]|[\d.]+:)~', $host)) {
            return [new self($index, $host, $host)];
        }
        [$name, $port] = explode(':', $host);
        $ips = array_values(array_unique(self::lookUp($name)));
        return array_map(static fn (string $ip): self => new self($index, $host, "$ip:$port", count($ips) === 1), $ips);
    }

    /** @return list<string> IP addresses, and the name itself for those that only PHP's own lookup can reach */
    private static function lookUp(string $name): array
    {
        if (!function_exists('socket_addrinfo_lookup')) {
            $ips = @gethostbynamel($name) ?: []; // finds no IPv6 address
            return count($ips) > 1 ? [...$ips, $name] : [$name];
        }
        $ips = [];
        foreach (@socket_addrinfo_lookup($name, null, ['ai_socktype' => SOCK_STREAM]) ?: [] as $info) {
            $found = socket_addrinfo_explain($info)['ai_addr'];
            $ip = $found['sin_addr'] ?? "[{$found['sin6_addr']}]";
            $ips[] = str_starts_with($ip, '[fe80:') ? $name : $ip; // a link-local address is listed without its zone
        }
        return $ips;
    }
}
