<?php

declare(strict_types=1);

namespace Qserver\Internal;

/**
 * Looks up the name of a server that the caller can do without. PHP cannot limit the time of its own lookups. The
 * program getent uses the same resolver, and can be killed.
 *
 * @internal
 */
final class Lookup
{
    private const GETENT = '/usr/bin/getent';
    /** The exit statuses for found and not found, and what PHP reports if the application has collected the status. */
    private const GETENT_ANSWERS = [0, 2, -1];
    private const REST_FACTOR = 100;
    private const MAX_REST = 600;

    /** @var array<string, float> by name */
    private static array $restsUntil = [];

    /** @return list<string> IP addresses, with IPv6 in brackets. It is empty if the lookup fails or is late */
    public static function within(float $timeout, string $name): array
    {
        if (str_starts_with($name, '-')) { // getent would take it for an option
            return [];
        }

        set_error_handler(static fn (): bool => true); // the application's handler may throw, even despite @
        try {
            return self::withGetent($timeout, $name) ?? self::rarely($name);
        } finally {
            restore_error_handler();
        }
    }

    /** @return ?list<string> null if getent cannot run */
    private static function withGetent(float $timeout, string $name): ?array
    {
        $allowed = function_exists('proc_open') && function_exists('proc_terminate') && function_exists('proc_close');
        $streams = [['pipe', 'r'], ['pipe', 'w'], ['pipe', 'w']];
        $process = $allowed ? proc_open([self::GETENT, 'ahosts', $name], $streams, $pipes) : false;
        if ($process === false) {
            return null;
        }

        [$readable, $none] = [[$pipes[1]], null];
        if (!stream_select($readable, $none, $none, 0, (int) ($timeout * 1e6))) {
            proc_terminate($process, 9);
            proc_close($process);
            return [];
        }

        preg_match_all('/^(?!fe80:)(\S+)\s+STREAM/m', (string) stream_get_contents($pipes[1]), $matches);
        $ips = array_map(static fn (string $ip): string => str_contains($ip, ':') ? "[$ip]" : $ip, $matches[1]);
        return in_array(proc_close($process), self::GETENT_ANSWERS, true) ? $ips : null;
    }

    /**
     * Has no time limit, so it leaves a name alone in proportion to the time that its last lookup took.
     *
     * @return list<string>
     */
    private static function rarely(string $name): array
    {
        $start = Clock::now();
        if ($start < (self::$restsUntil[$name] ?? $start)) {
            return [];
        }

        $ips = Address::lookUp($name);
        self::$restsUntil[$name] = $start + min((Clock::now() - $start) * self::REST_FACTOR, self::MAX_REST);
        return $ips;
    }
}
