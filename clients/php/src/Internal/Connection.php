<?php

declare(strict_types=1);

namespace Qserver\Internal;

use Qserver\Exception\ConnectionException;
use Qserver\Url;

/**
 * A socket, which is unusable after an exception. Unless it is persistent, it closes when the object is destroyed.
 *
 * @internal
 */
final class Connection
{
    private const WRITE_SIZE = 1 << 18;
    private const LINE_SIZE = 16384;

    /** Counts those of all clients in this process. */
    public static int $refusedLogins = 0;

    /** The server has refused an option of a later release. */
    public bool $olderServer = false;
    /** Null if the connection never moves to the leader. */
    public ?Placement $placement = null;
    private readonly string $host;
    private readonly Reply $firstReply;

    /**
     * Checks that the server responds within $timeout. Call logIn() next.
     *
     * @param resource $stream
     */
    public function __construct(
        private readonly Url $url,
        public readonly Address $address,
        private readonly mixed $stream,
        private float $timeout,
        public readonly ?PersistentSlot $slot = null,
    ) {
        $this->host = $address->host;
        try {
            // A server that requires no login would enqueue the credentials as a message, so ask first.
            // qserver answers an unknown stats group with END, and memcached with ERROR.
            $this->firstReply = $this->handshake("stats qserver\r\n");
        } catch (ConnectionException $error) {
            $this->close();
            throw $error;
        }
        $this->timeout = $url->timeout;
    }

    public static function open(Url $url, Address $address, float $timeout, ?PersistentSlot $slot = null): self
    {
        $tls = Socket::tlsOptions($url);
        return new self($url, $address, Socket::open($address, $tls, $timeout, $slot), $timeout, $slot);
    }

    public function follow(Leader $leader): void
    {
        $this->placement = $leader->place($this->address, $this->stream);
    }

    /** Counts it as a failure if the server has closed this idle connection. It does not wait. */
    public function reportIfBroken(): void
    {
        if (@feof($this->stream)) {
            $this->placement?->afterFailure();
        }
    }

    public function logIn(): void
    {
        $url = $this->url;
        $reply = $this->firstReply;
        if ($url->user !== null && str_contains($reply->line, 'unauthenticated')) {
            $token = "$url->user {$url->password()}";
            $reply = $this->handshake('set login 0 0 ' . strlen($token) . "\r\n$token\r\n");
            self::$refusedLogins += (int) ($reply->code !== 'STORED');
        }
        $reply->expect($this->host, 'END', 'STORED');
    }

    public function call(Command $command): Reply
    {
        $replies = [];
        $this->exchange([$command], $replies);
        return $replies[0];
    }

    /**
     * @param array<int, Command> $commands
     * @param array<int, Reply> $replies receives the replies under the commands' keys, even if the call throws
     */
    public function exchange(array $commands, array &$replies, float $wait = 0): void
    {
        $this->slot?->mark($this->stream, idle: false);
        $this->send($commands);
        foreach (array_keys($commands) as $key) {
            $replies[$key] = $this->available($this->receive($wait));
        }
        $this->slot?->mark($this->stream, idle: true);
    }

    /**
     * Like exchange(), but reads all replies before it throws because the server is unavailable.
     *
     * @param list<Command> $commands
     * @param list<Reply> $replies
     */
    public function exchangeAll(array $commands, array &$replies): void
    {
        $this->slot?->mark($this->stream, idle: false);
        $this->send($commands);
        foreach (array_keys($commands) as $key) {
            $replies[$key] = $this->receive(0);
        }

        array_map($this->available(...), $replies);
        $this->slot?->mark($this->stream, idle: true);
    }

    public function close(): void
    {
        @fclose($this->stream);
        $this->placement = null;
    }

    /** @param array<int, Command> $commands */
    private function send(array $commands): void
    {
        $data = '';
        foreach ($commands as $command) {
            $data .= $command->body === null ? "$command->line\r\n" : "$command->line\r\n$command->body\r\n";
        }
        $this->write($data);
    }

    /** Reads one reply, allowing $wait seconds on top of the timeout. */
    private function receive(float $wait): Reply
    {
        $this->setTimeout($this->timeout + $wait);
        $line = $this->line();
        // Of statistics, only the history and the queues' names are kept: there are some twenty lines for each queue.
        for ($value = ''; str_starts_with($line, 'STAT '); $line = $this->line()) {
            $value .= preg_match('/^STAT (?|queue_(\S+)_ready \d+|repl_history (\w+))\r$/', $line, $m) ? "$m[1]\n" : '';
        }
        if (str_starts_with($line, 'VA ')) {
            $value = $this->read((int) substr($line, 3));
            $this->read(2);
        }
        return new Reply(substr($line, 0, -2), $value);
    }

    /** Reads only one line, so that another server's statistics do not pass for END. */
    private function handshake(#[\SensitiveParameter] string $data): Reply
    {
        $this->write($data);
        $wait = str_starts_with($data, 'set') ? 1 : 0; // a wrong password is answered a second late
        $this->setTimeout($this->timeout + $wait);
        // In TLS 1.3, the first read reports that the server has refused the client's certificate.
        $line = (string) Socket::attempt($this->host, fn () => fgets($this->stream, self::LINE_SIZE));
        return str_ends_with($line, "\r\n") ? $this->available(new Reply(substr($line, 0, -2))) : throw $this->broken();
    }

    private function available(Reply $reply): Reply
    {
        return $reply->isUnavailable() ? throw new ConnectionException("$this->host: $reply->line") : $reply;
    }

    /** Returns early if the server closed the connection, since its reply may give the reason. */
    private function write(#[\SensitiveParameter] string $data): void
    {
        $this->setTimeout($this->timeout);
        for ($offset = 0; $offset < strlen($data); $offset += $written) {
            $slice = substr($data, $offset, self::WRITE_SIZE);
            $written = (int) @fwrite($this->stream, $slice);
            if ($written < strlen($slice) && $this->timedOut()) {
                throw $this->broken();
            }
            if ($written === 0) {
                return;
            }
        }
    }

    private function line(): string
    {
        $line = (string) @fgets($this->stream, self::LINE_SIZE);
        return str_ends_with($line, "\r\n") ? $line : throw $this->broken();
    }

    private function read(int $length): string
    {
        $data = (string) @stream_get_contents($this->stream, $length);
        return strlen($data) === $length ? $data : throw $this->broken();
    }

    private function setTimeout(float $seconds): void
    {
        stream_set_timeout($this->stream, (int) $seconds, (int) (fmod($seconds, 1) * 1e6));
    }

    private function timedOut(): bool
    {
        return stream_get_meta_data($this->stream)['timed_out'];
    }

    private function broken(): ConnectionException
    {
        return new ConnectionException("$this->host: " . ($this->timedOut() ? 'timed out' : 'connection closed'));
    }
}
