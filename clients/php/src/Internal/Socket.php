<?php

declare(strict_types=1);

namespace Qserver\Internal;

use Closure;
use Qserver\Exception\ConnectionException;

/** @internal */
final class Socket
{
    /** The code of a ConnectionException if a certificate was refused, so that another attempt is of no use. */
    public const BAD_CERTIFICATE = 1;

    private const CERTIFICATE_ERRORS
        = '/loading cafile|certificate verify|Peer certificate|alert (\w* ?certificate|unknown ca)|Unable to set (local|priv)/';

    /**
     * @param string $host "host:port" or the path of a Unix socket
     * @param ?array<string, ?string> $tls PHP's SSL context options, or null for no TLS
     * @return resource
     */
    public static function open(string $host, ?array $tls, float $timeout)
    {
        $scheme = str_starts_with($host, '/') ? 'unix' : ($tls === null ? 'tcp' : 'tls');
        $name = trim(substr($host, 0, (int) strrpos($host, ':')), '[]');
        $context = stream_context_create([
            'socket' => ['tcp_nodelay' => true],
            'ssl' => array_filter(['peer_name' => $name, ...$tls ?? []]),
        ]);
        $open = static fn () => stream_socket_client("$scheme://$host", timeout: $timeout, context: $context);
        return self::attempt($host, $open) ?: throw new ConnectionException("$host: cannot connect");
    }

    /** Runs a stream function, and throws if it fails with a warning. */
    public static function attempt(string $host, Closure $call): mixed
    {
        $warning = null; // PHP reports the cause of a TLS failure only in its first warning
        set_error_handler(static function (int $level, string $message) use (&$warning): bool {
            $warning ??= preg_replace(['/^\w+\(\): /', '/\n/'], ['', ' '], $message);
            return true;
        });
        try {
            $result = $call();
        } finally {
            restore_error_handler();
        }
        if ($result === false && $warning !== null) {
            $code = preg_match(self::CERTIFICATE_ERRORS, $warning) ? self::BAD_CERTIFICATE : 0;
            throw new ConnectionException("$host: $warning", $code);
        }
        return $result;
    }
}
