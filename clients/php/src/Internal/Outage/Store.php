<?php

declare(strict_types=1);

namespace Qserver\Internal\Outage;

use Closure;
use Error;
use Qserver\Exception\QserverException;
use Qserver\Internal\Clock;
use Qserver\Internal\Host;
use Qserver\Internal\Process;
use Throwable;

/**
 * A database or Redis of the application, and the result of its latest check.
 *
 * @internal
 */
final class Store
{
    public const DATABASE = 'database';
    public const REDIS = 'redis';
    public const CHECK_SECONDS = 5;
    public const NO_ANSWER = 'no answer in time';

    private const POSTGRESQL = "SELECT CASE
        WHEN current_setting('transaction_read_only') = 'off' THEN 'writable'
        WHEN setting = 'on' AND source IN ('user', 'database user', 'client') THEN 'unknown'
        ELSE 'read-only' END
        FROM pg_settings WHERE name = 'default_transaction_read_only'";
    /** MySQL spells a switch that is off as 0, and MariaDB as OFF. */
    private const MYSQL = 'SELECT CONCAT(@@global.read_only, @@global.innodb_read_only)';
    /** Matches the replies of a working store that does not permit or understand the question. */
    private const UNSUPPORTED = '/\bNOPERM\b|unknown command|SQLSTATE\[(42|0A)\w+\]:|Unknown system variable/';

    /** The result of the latest check: writable, read-only, unknown, or why the store is unavailable. */
    public ?string $health = null;
    /** When the latest conclusive check began, and until when its result stands. */
    public float $checkedAt = 0;
    public float $standsUntil = 0;

    private function __construct(
        public readonly string $kind,
        public readonly string $name,
        private readonly Closure $ask,
    ) {
    }

    /**
     * @param Closure(): array{string, Closure(string): mixed} $connect returns the driver's name, such as pdo_pgsql,
     *     and a function that gives a query's first value. That must hold the only reference to a new connection, which
     *     then closes in a way that MySQL does not count as aborted
     */
    public static function database(Closure $connect): self
    {
        return new self(self::DATABASE, 'the database', static function () use ($connect): string {
            [$driver, $query] = $connect();
            return match (true) {
                str_contains($driver, 'pgsql') => $query(self::POSTGRESQL),
                str_contains($driver, 'mysql'), $driver === 'mariadb'
                    => preg_match('/^(0|OFF){2}$/', $query(self::MYSQL)) ? 'writable' : 'read-only',
                default => 'writable',
            };
        });
    }

    /** @param Closure(): object $connect returns a new client of phpredis, Relay or Predis */
    public static function redis(Closure $connect): self
    {
        // SET with XX writes nothing, because the key does not exist. Redis still refuses it like any other write.
        return new self(self::REDIS, 'Redis', static function () use ($connect): string {
            $client = $connect();
            if (is_a($client, 'Predis\ClientInterface')) {
                $reply = $client->set('qserver-probe', '1', 'XX');
                $refusal = is_a($reply, 'Predis\Response\ErrorInterface') ? $reply->getMessage() : null;
            } else {
                $keepsErrors = method_exists($client, 'getLastError');
                if ($keepsErrors) { // a hosted Redis may have refused SELECT, which the application ignores
                    $client->clearLastError();
                }
                $client->set('qserver-probe', '1', ['xx']);
                $refusal = $keepsErrors ? $client->getLastError() : null;
            }
            return $refusal ? throw new \RuntimeException($refusal) : 'writable';
        });
    }

    /**
     * Returns the settings for a check. It follows a new login, but no other change, which may point at a tenant.
     *
     * @param array<string, mixed> $configured
     * @param array<string, mixed> $current
     * @return array<string, mixed>
     */
    public static function settings(
        #[\SensitiveParameter] array $configured,
        #[\SensitiveParameter] array $current,
    ): array {
        $login = ['user' => '', 'username' => '', 'password' => ''];
        return $login + $current === $login + $configured ? $current : $configured;
    }

    /** Judges the latest check. */
    public function isDown(bool $needsWrites): bool
    {
        return $this->health === 'read-only' ? $needsWrites : !in_array($this->health, ['writable', 'unknown'], true);
    }

    /** Asks the store in this process, and returns its health. It blocks if the store hangs. */
    public function ask(): string
    {
        try {
            return ($this->ask)();
        } catch (Throwable $error) {
            return match (true) {
                $error instanceof Error, preg_match(self::UNSUPPORTED, $error->getMessage()) === 1 => 'unknown',
                str_starts_with($error->getMessage(), 'READONLY') => 'read-only',
                default => trim(explode("\n", $error->getMessage())[0]),
            };
        }
    }

    /**
     * Updates the store's health from a child process. PHP cannot interrupt a database's client, so a frozen store
     * would otherwise block the worker and its signal handlers. Where PHP cannot fork, only the client's own timeouts
     * apply. If $cancelled returns true, the check ends as if it had timed out.
     */
    public function check(float $seconds, ?Closure $cancelled): void
    {
        $start = Clock::now();
        try {
            [$child, $channel] = Process::canFork() ? Process::fork() : [null, null];
        } catch (QserverException) {
            $child = null;
        }
        if ($child === 0) {
            $this->answer($channel);
        }

        try {
            $this->health = $child ? self::await($channel, $start + $seconds, $cancelled) : $this->ask();
        } finally {
            if ($child && pcntl_waitpid($child, $status, WNOHANG) === 0) { // the application may have reaped it
                Process::signal($child, SIGKILL);
                pcntl_waitpid($child, $status);
            }
        }

        // A slow check stands for longer, so that the checks before jobs take only a fifth of the worker's time.
        $end = Clock::now();
        $took = min($end - $start, self::CHECK_SECONDS);
        if ($this->health !== self::NO_ANSWER || $seconds >= self::CHECK_SECONDS) { // or the store may just be slow
            $this->checkedAt = $end - $took;
            $this->standsUntil = $end + max(2, 4 * $took);
        }
    }

    /**
     * None of the application's signal handlers and destructors may run here: they could close its connections.
     *
     * @param resource $channel
     */
    private function answer($channel): void
    {
        try {
            pcntl_async_signals(false);
            gc_disable();
            Host::liftMemoryLimit(); // a fatal error would close them too
            pcntl_sigprocmask(SIG_SETMASK, [SIGTERM, SIGINT, SIGQUIT]);
            if (function_exists('pcntl_signal') && function_exists('pcntl_alarm')) {
                pcntl_signal(SIGALRM, SIG_DFL);
                pcntl_alarm(2 * self::CHECK_SECONDS); // in case the worker is killed meanwhile
            }

            fwrite($channel, $this->ask() . "\n");
        } finally {
            Process::signal(posix_getpid(), SIGKILL);
        }
    }

    /** @param resource $channel */
    private static function await($channel, float $deadline, ?Closure $cancelled): string
    {
        stream_set_timeout($channel, 0, 50_000);
        do {
            $line = @fgets($channel);
            if ($line !== false) {
                return substr($line, 0, -1);
            }
            if (stream_get_meta_data($channel)['eof']) {
                return 'unknown'; // the check has crashed
            }
        } while (Clock::now() < $deadline && !($cancelled !== null && $cancelled()));
        return self::NO_ANSWER;
    }
}
