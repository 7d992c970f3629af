<?php

declare(strict_types=1);

namespace Qserver\Internal;

use Generator;
use Qserver\Exception\ConnectionException;
use Qserver\Url;

/**
 * Asks one server for its role, on a non-blocking connection of its own. Its generators yield instead of waiting.
 *
 * It does without stream_select(), which fails in a process with many open files.
 *
 * @internal
 */
final class RoleProbe
{
    /** The role of a server that is not part of a cluster. */
    public const NO_CLUSTER = 'no cluster';

    private const REPLY_SECONDS = 2;
    private const INPUT_SIZE = 1 << 16;
    /**
     * A whole job can run between two polls, and a TLS handshake advances only during one. So that the server is not
     * blamed for that, no time limit ends before this many polls. The server itself allows 5 seconds for a login, so a
     * client that pauses for seconds between requests finds no leader, from which it would gain nothing anyway.
     */
    private const MIN_POLLS = 3;
    /** Those that calls do not need, and that disable_functions may therefore name. */
    private const FUNCTIONS = ['stream_set_blocking', 'stream_socket_enable_crypto', 'stream_socket_get_name', 'fread'];

    /** @var resource */
    private $stream;
    private string $input = '';
    private float $limit = 0;
    private float $waited = 0;

    private function __construct(private readonly Url $url, private readonly Address $address)
    {
    }

    public static function isAvailable(): bool
    {
        return array_filter(self::FUNCTIONS, function_exists(...)) === self::FUNCTIONS;
    }

    /**
     * Returns the server's cluster_role, NO_CLUSTER, or null after any error. The caller must silence PHP's warnings.
     * Destroying the generator closes the connection.
     *
     * @param Address $address must be numeric, or connecting would wait for DNS
     * @return Generator<int, null, mixed, ?string>
     */
    public static function ask(Url $url, Address $address): Generator
    {
        $probe = new self($url, $address);
        try {
            yield from $probe->connect();
            yield from $probe->logIn();
            return yield from $probe->readRole();
        } catch (ConnectionException) {
            return null;
        }
    }

    private function connect(): Generator
    {
        $tls = str_starts_with($this->address->host, '/') ? null : Socket::tlsOptions($this->url);
        $this->stream = yield from Socket::openWith($this->open(...), $tls);
    }

    /**
     * @param ?array<string, string|bool|null> $tls
     * @return Generator<int, null, mixed, resource>
     */
    private function open(?array $tls): Generator
    {
        $stream = Socket::startConnecting($this->address, $tls);
        $this->allow(Socket::SHORT_TIMEOUT);
        while (stream_socket_get_name($stream, remote: true) === false) {
            yield from $this->wait();
        }
        if ($tls === null) {
            return $stream;
        }

        $handshake = static fn () => stream_socket_enable_crypto($stream, true, STREAM_CRYPTO_METHOD_TLS_CLIENT);
        $this->allow(Socket::SHORT_TIMEOUT);
        while (($secured = Socket::attempt($this->address->host, $handshake)) === 0) {
            yield from $this->wait();
        }
        return $secured ? $stream : throw new ConnectionException('the TLS handshake failed');
    }

    /** Follows Connection, which explains why the check comes first. */
    private function logIn(): Generator
    {
        $this->send("stats qserver\r\n", Socket::SHORT_TIMEOUT);
        $reply = yield from $this->line();

        if ($this->url->user !== null && str_contains($reply, 'unauthenticated')) {
            $token = "{$this->url->user} {$this->url->password()}";
            $this->send('set login 0 0 ' . strlen($token) . "\r\n$token\r\n", self::REPLY_SECONDS);
            $reply = yield from $this->line();
        }

        if ($reply !== 'END' && $reply !== 'STORED') {
            throw new ConnectionException($reply);
        }
    }

    /** @return Generator<int, null, mixed, string> */
    private function readRole(): Generator
    {
        $this->send("stats\r\n", self::REPLY_SECONDS);

        $role = self::NO_CLUSTER;
        while (str_starts_with($line = yield from $this->line(), 'STAT ')) {
            $role = preg_match('/^STAT cluster_role (\w+)$/', $line, $match) ? $match[1] : $role;
        }
        return $line === 'END' ? $role : throw new ConnectionException($line);
    }

    /** A request is small, and the only one in flight, so it always fits in the socket's buffer. */
    private function send(#[\SensitiveParameter] string $request, float $replySeconds): void
    {
        if (fwrite($this->stream, $request) !== strlen($request)) {
            throw new ConnectionException('connection closed');
        }
        $this->allow($replySeconds);
    }

    /** @return Generator<int, null, mixed, string> */
    private function line(): Generator
    {
        while (!str_contains($this->input, "\r\n")) {
            if (stream_get_meta_data($this->stream)['eof']) {
                throw new ConnectionException('connection closed');
            }
            yield from $this->wait();
            $this->readAvailable();
        }

        [$line, $this->input] = explode("\r\n", $this->input, 2);
        return $line;
    }

    /** The size limit keeps a server that never stops sending from holding up a call. */
    private function readAvailable(): void
    {
        do {
            $data = (string) fread($this->stream, self::INPUT_SIZE);
            $this->input .= $data;
        } while ($data !== '' && strlen($this->input) < self::INPUT_SIZE);

        if (strlen($this->input) >= self::INPUT_SIZE && !str_contains($this->input, "\r\n")) {
            throw new ConnectionException('line too long');
        }
    }

    /** Starts the time limit for the next waits. */
    private function allow(float $seconds): void
    {
        $this->limit = min($seconds, $this->url->timeout);
        $this->waited = 0;
    }

    /** Yields until the next poll, or throws if the last one was past the time limit. */
    private function wait(): Generator
    {
        if ($this->waited >= $this->limit) {
            throw new ConnectionException('timed out');
        }

        $start = Clock::now();
        yield;
        $this->waited += min(Clock::now() - $start, $this->limit / self::MIN_POLLS);
    }
}
