<?php

declare(strict_types=1);

namespace Qserver\Internal;

use Qserver\Exception\ConnectionException;
use Qserver\Exception\NotSentException;
use Qserver\Exception\OutcomeUnknownException;
use Qserver\Url;

/**
 * Sends commands to the first host that serves them, reconnecting as needed.
 *
 * @internal
 */
final class Session
{
    /**
     * The idle connection, by process ID. A forked child neither uses nor closes its parent's, which would end the TLS
     * session. A call removes the connection while using it, so a call from a signal handler opens another.
     *
     * @var array<int, Connection>
     */
    private array $idle = [];
    private int $host = 0;
    private ?Command $greeting = null;

    public function __construct(private readonly Url $url)
    {
    }

    /** Sets a command that starts every connection, and whose reply is ignored. */
    public function greetWith(Command $greeting): void
    {
        $this->greeting = $greeting;
        $this->close();
    }

    public function hasGreeting(): bool
    {
        return $this->greeting !== null;
    }

    public function call(Command $command, bool $repeatable = true): Reply
    {
        $replies = [];
        $this->pipeline([$command], $replies, 0, $repeatable);
        return $replies[0];
    }

    /** Sends $fallback if the server refuses $command. If it did not understand it, the connection remembers that. */
    public function callOrFallBack(Command $command, Command $fallback): Reply
    {
        $pid = (int) getmypid();
        if ($this->idle[$pid]->olderServer ?? false) {
            return $this->call($fallback);
        }
        $reply = $this->call($command);
        if (!str_ends_with($reply->code, '_ERROR')) {
            return $reply;
        }
        $connection = $this->idle[$pid];
        $second = $this->call($fallback);
        $connection->olderServer = $reply->code === 'CLIENT_ERROR' && $second->code !== 'CLIENT_ERROR';
        return $second;
    }

    /**
     * Repeats the unanswered commands until the retry time is over and every host was tried.
     *
     * @param array<int, Command> $commands
     * @param array<int, Reply> $replies receives the replies under the commands' keys, even if the call throws
     */
    public function pipeline(array $commands, array &$replies, float $wait = 0, bool $repeatable = true): void
    {
        $deadline = Clock::now() + $this->url->retry;
        $hosts = count($this->url->hosts);
        $pid = (int) getmypid();
        // An idle connection may have been closed long ago: its failure does not count, and it cannot be trusted
        // with a command that is sent only once.
        $connection = $repeatable ? $this->idle[$pid] ?? null : null;
        unset($this->idle[$pid]);
        [$sent, $badCertificates] = [false, 0];
        for ($attempt = $connection === null ? 1 : 0;; $attempt++) {
            try {
                $connection ??= $this->connect();
                $connection->send($commands);
                foreach (array_keys($commands) as $key) {
                    $replies[$key] = $connection->receive($wait);
                    unset($commands[$key]);
                }
                $this->idle[$pid] = $connection;
                return;
            } catch (ConnectionException $error) {
                $this->host = ($this->host + 1) % $hosts;
                $badCertificates = $error->getCode() === Socket::BAD_CERTIFICATE ? $badCertificates + 1 : 0;
                $mayHaveRun = $connection !== null && !str_contains($error->getMessage(), 'SERVER_ERROR read-only');
                [$connection, $sent] = [null, $sent || $connection !== null];
                if ((!$repeatable && $mayHaveRun) || ($attempt >= $hosts && Clock::now() >= $deadline)) {
                    $code = $badCertificates >= $hosts ? Socket::BAD_CERTIFICATE : 0;
                    throw $sent
                        ? new OutcomeUnknownException("{$error->getMessage()}; the outcome is unknown", $code, $error)
                        : new NotSentException("{$error->getMessage()}; nothing was sent", $code, $error);
                }
            }
            if ($attempt > 0 && $attempt % $hosts === 0) {
                Clock::backOff(intdiv($attempt, $hosts), $deadline - Clock::now());
            }
        }
    }

    public function skipHost(): void
    {
        $this->host = ($this->host + 1) % count($this->url->hosts);
        $this->close();
    }

    public function close(): void
    {
        unset($this->idle[(int) getmypid()]);
    }

    private function connect(): Connection
    {
        $connection = new Connection($this->url, $this->url->hosts[$this->host]);
        if ($this->greeting !== null) {
            $connection->send([$this->greeting]);
            $connection->receive();
        }
        return $connection;
    }
}
