<?php

declare(strict_types=1);

namespace Qserver\Internal;

/**
 * Stands in for the functions that hosts commonly list in disable_functions, and without which the package can work.
 *
 * @internal
 */
final class Host
{
    /** Returns 0 if the ID is hidden. Such hosts do not allow a fork either. */
    public static function pid(): int
    {
        return match (true) {
            function_exists('getmypid') => (int) getmypid(),
            function_exists('posix_getpid') => posix_getpid(),
            default => 0,
        };
    }

    /** Laravel Octane serves them from the command line. */
    public static function servesWebRequests(): bool
    {
        return PHP_SAPI !== 'cli' || ($_SERVER['LARAVEL_OCTANE'] ?? self::variable('LARAVEL_OCTANE'));
    }

    /** Returns HOST:PID. */
    public static function processName(): string
    {
        return (function_exists('gethostname') ? gethostname() : 'unknown') . ':' . self::pid();
    }

    public static function variable(string $name): string|false
    {
        return function_exists('getenv') ? getenv($name) : $_SERVER[$name] ?? false;
    }

    public static function setting(string $name): string|false
    {
        return function_exists('ini_get') ? ini_get($name) : false;
    }

    public static function liftMemoryLimit(): void
    {
        if (function_exists('ini_set')) {
            ini_set('memory_limit', '-1');
        }
    }

    public static function log(string $message): void
    {
        if (function_exists('error_log')) {
            error_log($message);
        } else {
            @file_put_contents('php://stderr', "$message\n");
        }
    }
}
