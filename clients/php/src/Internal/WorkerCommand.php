<?php

declare(strict_types=1);

namespace Qserver\Internal;

use InvalidArgumentException;
use Qserver\Client;
use Qserver\Exception\QserverException;
use Qserver\Worker;

/**
 * The command qserver-worker.
 *
 * @internal
 */
final class WorkerCommand
{
    private const USAGE = <<<'TEXT'
        usage: qserver-worker [OPTION]... HANDLER.php QUEUE...

        Runs the jobs of the queues, in priority order and separated by spaces or commas.
        HANDLER.php returns a callable that takes a Qserver\Job.

          --url URL        the servers (default: QSERVER_URL, or 127.0.0.1:11211)
          --concurrency N  processes that run jobs (default: 1)
          --lease S        lease in seconds, extended while a job runs (default: 30)
          --timeout S      kill and fail a job after S seconds (default: none)
          --backoff S      first retry delay, doubling (default: the queue's backoff, or 5)
          --name NAME      name on the dashboard (default: HOST:PID)
          --shutdown-timeout S
                           interrupt and release jobs S seconds after SIGTERM (default: none)

        TEXT;

    /**
     * @param list<string> $arguments
     * @return int the exit status
     */
    public static function main(#[\SensitiveParameter] array $arguments): int
    {
        self::maskArguments($arguments);
        if (array_intersect($arguments, ['-h', '--help']) !== []) {
            echo self::USAGE;
            return 0;
        }

        try {
            [$options, $queues] = self::parse($arguments);
            $file = array_shift($queues) ?? throw new InvalidArgumentException('missing handler');
            $path = is_file($file) ? realpath($file) : throw new InvalidArgumentException("$file: no such file");

            $worker = new Worker(
                new Client($options['url'] ?? null),
                $queues === [] ? [] : explode(',', implode(',', $queues)),
                (int) ($options['concurrency'] ?? 1),
                (int) ($options['lease'] ?? 30),
                isset($options['timeout']) ? (float) $options['timeout'] : null,
                isset($options['backoff']) ? (float) $options['backoff'] : null,
                $options['name'] ?? null,
                shutdownTimeout: isset($options['shutdown-timeout']) ? (float) $options['shutdown-timeout'] : null,
            );

            $worker->runWithFactory(static function () use ($path): callable {
                $handler = require $path;
                return is_callable($handler) ? $handler : throw new QserverException("$path must return a callable");
            });
            return 0;
        } catch (InvalidArgumentException $error) {
            fwrite(STDERR, "qserver-worker: {$error->getMessage()}\n" . self::USAGE);
            return 64;
        } catch (QserverException $error) {
            fwrite(STDERR, "qserver-worker: {$error->getMessage()}\n");
            return 1;
        }
    }

    /**
     * Replaces the password of a URL on the command line with asterisks, in $_SERVER and in what ps shows.
     *
     * @param list<string> $arguments
     */
    private static function maskArguments(#[\SensitiveParameter] array $arguments): void
    {
        $masked = preg_replace_callback(
            '~^((?:--[\w-]+=)?(?:[\w+]+://)?[^:/@]*:)([^/?]+)(?=@)~',
            static fn (array $login): string => $login[1] . str_repeat('*', strlen($login[2])),
            $arguments,
        );
        if ($masked === $arguments) {
            return;
        }

        $_SERVER['argv'] = [$_SERVER['argv'][0] ?? 'qserver-worker', ...$masked];
        if (function_exists('cli_set_process_title')) {
            @cli_set_process_title(implode(' ', $_SERVER['argv']));
        }
    }

    /**
     * Replaces getopt(), which ignores unknown options.
     *
     * @param list<string> $arguments
     * @return array{array<string, string>, list<string>} the options and the operands
     */
    private static function parse(array $arguments): array
    {
        $options = $operands = [];
        while (($argument = array_shift($arguments)) !== null && $argument !== '--') {
            if (!str_starts_with($argument, '-')) {
                $operands[] = $argument;
                continue;
            }

            [$flag, $value] = explode('=', $argument, 2) + [1 => null];
            [$pattern, $expected] = match ($flag) {
                '--url', '--name' => ['/./', 'a value'],
                '--concurrency', '--lease' => ['/^\d+$/D', 'a whole number'],
                '--timeout', '--backoff', '--shutdown-timeout' => ['/^\d*\.?\d+$/D', 'a number of seconds'],
                default => throw new InvalidArgumentException("unknown option $flag"),
            };

            $value ??= array_shift($arguments) ?? '';
            if (!preg_match($pattern, $value)) {
                throw new InvalidArgumentException("$flag needs $expected");
            }
            $options[substr($flag, 2)] = $value;
        }

        return [$options, [...$operands, ...$arguments]];
    }
}
