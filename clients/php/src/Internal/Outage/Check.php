<?php

declare(strict_types=1);

namespace Qserver\Internal\Outage;

use Closure;
use Qserver\Exception\QserverException;
use Qserver\Internal\Clock;
use Qserver\Internal\Host;
use Qserver\Internal\Process;

/**
 * Asks a store from a child process. PHP cannot interrupt a database's client, so a frozen store would otherwise block
 * the worker and its signal handlers. Where PHP cannot fork, only the client's own timeouts apply.
 *
 * @internal
 */
final class Check
{
    public const SECONDS = 5;

    private const TICK_MICROSECONDS = 50_000;

    /**
     * @param ?Closure(): bool $cancelled ends the check early, as if it had timed out
     * @return array{Health::*, string} as Store::ask() does
     */
    public static function run(Store $store, ?Closure $cancelled = null): array
    {
        try {
            [$child, $channel] = Process::canFork() ? Process::fork() : [null, null];
        } catch (QserverException) {
            $child = null;
        }
        if ($child === null) {
            return $store->ask();
        }
        if ($child === 0) {
            self::answer($store, $channel);
        }

        try {
            return self::await($channel, $cancelled);
        } finally {
            if (pcntl_waitpid($child, $status, WNOHANG) === 0) { // the application may have reaped it
                Process::signal($child, SIGKILL);
                pcntl_waitpid($child, $status);
            }
        }
    }

    /**
     * None of the application's signal handlers and destructors may run here: they could close its connections.
     *
     * @param resource $channel
     */
    private static function answer(Store $store, $channel): void
    {
        try {
            pcntl_async_signals(false);
            gc_disable();
            Host::liftMemoryLimit(); // a fatal error would close them too
            pcntl_sigprocmask(SIG_SETMASK, [SIGTERM, SIGINT, SIGQUIT]);
            if (function_exists('pcntl_signal') && function_exists('pcntl_alarm')) {
                pcntl_signal(SIGALRM, SIG_DFL);
                pcntl_alarm(2 * self::SECONDS); // in case the worker is killed meanwhile
            }

            [$health, $reason] = $store->ask();
            fwrite($channel, "$health $reason\n");
        } finally {
            Process::signal(posix_getpid(), SIGKILL);
        }
    }

    /**
     * @param resource $channel
     * @return array{Health::*, string}
     */
    private static function await($channel, ?Closure $cancelled): array
    {
        stream_set_timeout($channel, 0, self::TICK_MICROSECONDS);
        $deadline = Clock::now() + self::SECONDS;
        do {
            $line = @fgets($channel);
            if ($line !== false) {
                [$health, $reason] = explode(' ', substr($line, 0, -1), 2);
                return [$health, $reason];
            }
            if (stream_get_meta_data($channel)['eof']) {
                return [Health::UNKNOWN, 'the check has crashed'];
            }
        } while (Clock::now() < $deadline && !($cancelled !== null && $cancelled()));
        return [Health::UNAVAILABLE, 'no answer within ' . self::SECONDS . ' seconds'];
    }
}
