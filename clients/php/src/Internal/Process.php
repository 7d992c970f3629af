<?php

declare(strict_types=1);

namespace Qserver\Internal;

use Qserver\Exception\QserverException;

/**
 * Process control. All signals go through signal(), which refuses the IDs that address several processes.
 *
 * @internal
 */
final class Process
{
    /** More than an init process that reaps only now and then would have. */
    private const MANY_ZOMBIES = 100;
    /** What a helper process needs. A host may have disabled only some of an extension's functions. */
    private const FUNCTIONS = [
        'pcntl_fork', 'pcntl_waitpid', 'pcntl_async_signals', 'pcntl_sigprocmask', 'posix_kill', 'posix_getpid',
        'stream_socket_pair', 'stream_select',
    ];

    public static function canFork(): bool
    {
        return array_filter(self::FUNCTIONS, function_exists(...)) === self::FUNCTIONS;
    }

    /** @return array{int, resource} the child's ID, or 0 in the child, and a socket to the other process */
    public static function fork(): array
    {
        [$parent, $child] = self::socketPair();
        $pid = @pcntl_fork();
        if ($pid < 0) {
            throw new QserverException('cannot fork: ' . pcntl_strerror(pcntl_get_last_error()));
        }
        return [$pid, $pid === 0 ? $child : $parent];
    }

    /** @return array{resource, resource} */
    public static function socketPair(): array
    {
        [$one, $other] = @stream_socket_pair(STREAM_PF_UNIX, STREAM_SOCK_STREAM, 0)
            ?: throw new QserverException('cannot create a socket pair');
        stream_set_timeout($one, -1);
        stream_set_timeout($other, -1);
        return [$one, $other];
    }

    /**
     * Waits for input, and returns the streams that have some, under their keys. A signal ends the wait.
     *
     * @param array<int, resource> $streams
     * @return array<int, resource>
     */
    public static function readable(array $streams, int $microseconds): array
    {
        if ($streams === []) {
            usleep($microseconds);
            return [];
        }
        $write = $except = null;
        return @stream_select($streams, $write, $except, 0, $microseconds) ? $streams : [];
    }

    public static function signal(int $pid, int $signal): void
    {
        if ($pid < 1) {
            throw new \LogicException("refusing to signal process $pid");
        }
        posix_kill($pid, $signal);
    }

    public static function isPhp(int $pid): bool
    {
        return str_starts_with((string) @file_get_contents("/proc/$pid/comm"), 'php');
    }

    /** Tells whether a process evidently reaps no orphans, like `sleep infinity` in a container. */
    public static function hasManyZombies(int $pid): bool
    {
        return count(array_keys(array_map(self::state(...), self::children($pid)), 'ended')) >= self::MANY_ZOMBIES;
    }

    /** @return 'running'|'stopped'|'ended' except on Linux, a stopped process or a zombie counts as running */
    public static function state(int $pid): string
    {
        $afterName = (string) strrchr((string) @file_get_contents("/proc/$pid/stat"), ')');
        $exists = function_exists('posix_getpgid') ? posix_getpgid($pid) !== false : posix_kill($pid, 0);
        return match (!$exists ? 'Z' : $afterName[2] ?? '') {
            'Z' => 'ended',
            'T' => 'stopped',
            default => 'running',
        };
    }

    /** Kills a process and, on Linux, its descendants other than the caller. */
    public static function killTree(int $pid): void
    {
        $children = self::children($pid);
        self::signal($pid, SIGKILL);
        foreach ($children as $child) {
            self::killTree($child);
        }
    }

    /** @return array<int> a process's children other than the caller; none, except on Linux */
    public static function children(int $pid): array
    {
        $children = array_map(intval(...), explode(' ', (string) @file_get_contents("/proc/$pid/task/$pid/children")));
        return array_diff($children, [0, posix_getpid()]);
    }
}
