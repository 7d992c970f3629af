<?php

declare(strict_types=1);

namespace Qserver\Internal;

use Qserver\Exception\ConnectionException;

/** @internal */
final class Socket
{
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
        $warning = null; // PHP reports the cause of a TLS failure only in its first warning
        set_error_handler(static function (int $level, string $message) use (&$warning): bool {
            $warning ??= strtr($message, ['stream_socket_client(): ' => '', "\n" => ' ']);
            return true;
        });
        try {
            return stream_socket_client("$scheme://$host", timeout: $timeout, context: $context)
                ?: throw new ConnectionException("$host: $warning");
        } finally {
            restore_error_handler();
        }
    }
}
