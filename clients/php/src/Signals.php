<?php

declare(strict_types=1);

namespace Qserver;

use Closure;

/**
 * Defers stop signals for code that needs it, because even a handled signal interrupts sleep() and stream_select().
 * Programs started meanwhile inherit the mask, so SIGTERM cannot stop them. Without ext-pcntl, it does nothing.
 */
final class Signals
{
    /**
     * @template T
     * @param Closure(): T $work
     * @return T
     */
    public static function defer(Closure $work): mixed
    {
        self::block();
        try {
            return $work();
        } finally {
            self::unblock();
        }
    }

    public static function block(): void
    {
        if (function_exists('pcntl_sigprocmask')) {
            pcntl_sigprocmask(SIG_BLOCK, [SIGTERM, SIGINT, SIGQUIT]);
        }
    }

    /** Runs the handlers of the signals that arrived since block(). */
    public static function unblock(): void
    {
        if (function_exists('pcntl_sigprocmask')) {
            pcntl_sigprocmask(SIG_UNBLOCK, [SIGTERM, SIGINT, SIGQUIT]);
        }
        if (function_exists('pcntl_signal_dispatch')) {
            pcntl_signal_dispatch();
        }
    }
}
