<?php

declare(strict_types=1);

namespace Qserver\Tests;

use Closure;
use Qserver\Client;
use Throwable;

abstract class TestCase extends \PHPUnit\Framework\TestCase
{
    protected ?Server $server = null;

    /** Returns whether the condition becomes true within a minute. */
    public static function poll(Closure $condition): bool
    {
        for ($deadline = time() + 60; time() < $deadline; usleep(10_000)) {
            if ($condition()) {
                return true;
            }
        }
        return false;
    }

    protected function tearDown(): void
    {
        $this->server = null;
    }

    protected function serve(string ...$flags): Client
    {
        $this->server = new Server(...$flags);
        return new Client($this->server->url);
    }

    /** Starts code in its own process, where it can fork and exit. It has the variable $client. */
    protected function php(string $code, ?string $url = null, string $sapi = 'cli'): Program
    {
        $code = 'require $argv[1]; $client = new Qserver\Client($argv[2]);' . $code;
        $code = "define('Qserver\Internal\PHP_SAPI', '$sapi'); $code"; // it hides the global constant
        $arguments = [__DIR__ . '/../autoload.php', $url ?? $this->server->url];
        return new Program(PHP_BINARY, '-d', 'error_reporting=-1', '-r', $code, ...$arguments);
    }

    /** Returns code after which the package sees a process 1 with this name and this many zombies. */
    protected static function simulateProcessOne(string $name, int $zombies): string
    {
        $files = ['/proc/1/comm' => $name, '/proc/1/task/1/children' => str_repeat(' 99999999', $zombies)];
        $function = 'namespace Qserver\Internal; function file_get_contents(string $path): string|false {
            return ' . var_export($files, true) . '[$path] ?? \file_get_contents($path);
        }';
        return 'eval(' . var_export($function, true) . ');';
    }

    /** Returns code after which setting $lose to a function loses the next reply, and calls it before the resend. */
    protected static function simulateLostReplies(): string
    {
        $function = 'namespace Qserver\Internal; function fwrite($stream, string $data): int|false {
            $written = \fwrite($stream, $data);
            if (preg_match("/^m[sd] /", $data) && $meanwhile = $GLOBALS["lose"] ?? null) {
                $GLOBALS["lose"] = null;
                stream_set_timeout($stream, 60);
                \fgets($stream);
                stream_socket_shutdown($stream, STREAM_SHUT_RDWR);
                $meanwhile();
            }
            return $written;
        }';
        return 'eval(' . var_export($function, true) . ');';
    }

    /** Compares strictly, but objects by value. */
    protected static function same(mixed $got, mixed $want): void
    {
        self::assertSame(var_export($want, true), var_export($got, true));
    }

    protected static function thrown(string $class, Closure $call): Throwable
    {
        try {
            $call();
        } catch (Throwable $error) {
            self::assertSame($class, $error::class, $error->getMessage());
            return $error;
        }
        self::fail("no $class was thrown");
    }
}
