<?php

declare(strict_types=1);

namespace Qserver\Internal;

use InvalidArgumentException;
use Qserver\Url;

/**
 * A server's HTTP port, written as for the CLI's -admin.
 *
 * @internal
 */
final class HttpAddress
{
    private const PORT = 1978;
    private const MEMCACHED_PORT = ':11211';

    /** @param string $path of a reverse proxy, or empty */
    private function __construct(public readonly string $host, public readonly bool $tls, public readonly string $path)
    {
    }

    /**
     * Parses a comma-separated list. Without one, a host on the default memcached port has the default HTTP port.
     * Nothing is assumed of other hosts: their port 1978 probably belongs to another server, with other messages.
     *
     * @param bool $tls applies to addresses without a scheme
     * @return non-empty-list<self>
     */
    public static function list(#[\SensitiveParameter] ?string $list, Url $url, bool $tls): array
    {
        $addresses = $list === null ? array_map(self::beside(...), $url->hosts) : self::split($list);
        $parse = static fn (string $address): array => self::parse($address, $url, $tls);
        return array_merge(...array_map($parse, $addresses));
    }

    /**
     * A bare host gets the scheme of the URL before it, as in https://q1,q2. The CLI reads the same variable.
     *
     * @return non-empty-list<string>
     */
    private static function split(#[\SensitiveParameter] string $list): array
    {
        $scheme = '';
        $addresses = [];
        foreach (HostList::split($list) as $address) {
            $scheme = preg_match('~^https?://~', $address, $match) ? $match[0] : $scheme;
            $addresses[] = preg_match('~^([\w.-]+|\[[\w:.%]+\])$~D', $address) ? $scheme . $address : $address;
        }
        return $addresses;
    }

    private static function beside(string $host): string
    {
        return str_ends_with($host, self::MEMCACHED_PORT)
            ? substr($host, 0, -strlen(self::MEMCACHED_PORT)) . ':' . self::PORT
            : throw new InvalidArgumentException(
                "this call uses qserver's HTTP port, whose address is unknown for $host: "
                . "set QSERVER_ADMIN to the server's -admin address, or the option admin if QSERVER_URL names another",
            );
    }

    /** @return non-empty-list<self> the URL's hosts, if the address is the server's own setting, such as ":1978" */
    private static function parse(#[\SensitiveParameter] string $address, Url $url, bool $tls): array
    {
        $pattern = '~^(?:(https?)://)?([\w.-]*|\[[\w:.%]+\])(?::(\d{1,5}))?(/[\w.%\~/-]*)?$~D';
        $valid = preg_match($pattern, $address, $parts, PREG_UNMATCHED_AS_NULL);
        [, $scheme, $name, $port, $path] = $parts + [null, null, null, null, null];
        $isHostAndPort = $scheme === null && $port !== null && $path === null;
        $isUrl = $scheme !== null && $name !== '';
        if (!$valid || !($isHostAndPort || $isUrl) || $port > 65535) {
            throw new InvalidArgumentException(
                "invalid address of qserver's HTTP port: expected host:port, or a URL without credentials, "
                . 'such as https://10.0.0.5:1978 or https://example.com/qserver',
            );
        }

        $tls = $scheme === null ? $tls : $scheme === 'https';
        $path = rtrim($path ?? '', '/');
        $port ??= $path === '' ? self::PORT : ($tls ? 443 : 80);
        $names = in_array($name, ['', '0.0.0.0', '[::]'], true)
            ? preg_replace(['~^/.*~s', '~:\d+$~'], ['127.0.0.1', ''], $url->hosts)
            : [$name];
        return array_map(static fn (string $name): self => new self("$name:$port", $tls, $path), $names);
    }
}
