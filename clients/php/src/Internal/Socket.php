<?php

declare(strict_types=1);

namespace Qserver\Internal;

use Closure;
use Qserver\Exception\ConnectionException;
use Qserver\Url;

/** @internal */
final class Socket
{
    /** The code of a ConnectionException if a certificate was refused, so that another attempt is of no use. */
    public const BAD_CERTIFICATE = 1;
    /** The code if there was no TCP connection. */
    public const UNREACHABLE = 2;
    /** The code if one server has refused the login, is too old, or is not qserver. */
    public const REFUSED = 3;
    /** Seconds for each step of connecting, while another server could be tried. */
    public const SHORT_TIMEOUT = 0.2;
    /** With TLS, PHP takes a timeout of zero for none. */
    public const MIN_TIMEOUT = 0.001;

    private const CERTIFICATE_ERRORS = '/loading cafile|certificate verify|Peer certificate'
        . '|alert (\w* ?certificate|unknown ca)|Unable to set (local|priv)/';

    /** @return ?array<string, ?string> PHP's SSL context options, or null for no TLS */
    public static function tlsOptions(Url $url): ?array
    {
        return $url->tls ? ['cafile' => $url->ca, 'local_cert' => $url->cert, 'local_pk' => $url->key] : null;
    }

    /**
     * @param ?array<string, ?string> $tls PHP's SSL context options, or null for no TLS
     * @return resource
     */
    public static function open(Address $address, ?array $tls, float $timeout, ?PersistentSlot $slot = null)
    {
        $host = $address->host;
        $scheme = str_starts_with($host, '/') ? 'unix' : ($tls === null ? 'tcp' : 'tls');
        $context = self::context($host, $tls);
        $persistent = $slot?->vacate($address);
        $uri = $persistent ?? "$scheme://$address->target";
        $flags = STREAM_CLIENT_CONNECT | ($persistent === null ? 0 : STREAM_CLIENT_PERSISTENT);
        $open = static fn () => stream_socket_client($uri, timeout: $timeout, flags: $flags, context: $context);
        return self::attempt($host, $open) ?: throw new ConnectionException("$host: cannot connect");
    }

    /**
     * @param ?array<string, ?string> $tls
     * @return resource
     */
    private static function context(string $host, ?array $tls)
    {
        $name = trim(substr($host, 0, (int) strrpos($host, ':')), '[]');
        $name = rtrim($name, '.'); // a trailing dot is only for DNS: SNI forbids it, and certificates omit it
        // Without a capath, PHP would also trust the directory in php.ini. A file in its place adds no CA.
        return stream_context_create([
            'socket' => ['tcp_nodelay' => true],
            'ssl' => array_filter(['peer_name' => $name, 'capath' => $tls['cafile'] ?? null, ...$tls ?? []]),
        ]);
    }

    /** Runs a stream function, and throws if it fails with a warning. */
    public static function attempt(string $host, Closure $call): mixed
    {
        $warning = null; // PHP reports the cause of a TLS failure only in its first warning
        set_error_handler(static function (int $level, string $message) use (&$warning): bool {
            // A persistent socket's suffix is derived from the password, so it must not reach a log.
            $warning ??= preg_replace(['/^\w+\(\): |\/qserver-\w{64}-\d/', '/\n/'], ['', ' '], $message);
            return true;
        });
        try {
            $result = $call();
        } finally {
            restore_error_handler();
        }

        if ($result === false && $warning !== null) {
            throw new ConnectionException("$host: $warning", match (1) {
                preg_match(self::CERTIFICATE_ERRORS, $warning) => self::BAD_CERTIFICATE,
                preg_match('/^Unable to connect/i', $warning) => self::UNREACHABLE,
                default => 0,
            });
        }
        return $result;
    }
}
