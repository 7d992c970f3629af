<?php

declare(strict_types=1);

namespace Qserver\Internal;

use Qserver\Exception\ConnectionException;
use Qserver\Exception\RefusedException;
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
    /** The seconds of silence after which a reply is late, and between two questions about it. */
    private const LATE = 1;

    /** Counts those of all clients in this process. */
    public static int $refusedLogins = 0;

    /** @var Role::* */
    public string $role = Role::UNASKED;
    /** The leader that the server named at the start. It may be unreachable, so it only serves for comparisons. */
    public ?string $leaderName = null;
    /** When the server told those two. */
    public float $askedAt = 0;
    /** Null unless the server is a follower. */
    public ?Reservations $reservations = null;
    public readonly bool $isOnlyAddress;
    /** The reply to sendAhead(), once it has been read. */
    public ?Reply $replyAhead = null;
    private ?Command $sentAhead = null;
    private readonly string $host;
    private readonly Reply $firstReply;

    // The current read or write: the seconds of silence that end it, and those that its socket waits at a time.
    private float $limit = 0;
    private float $interval = 0;
    /** Null until the current read or write is late. */
    private ?float $silentSince = null;
    private bool $leftBehind = false;

    /**
     * Checks that the server responds within $timeout. Call logIn() next.
     *
     * @param resource $stream
     * @param bool $asksVersion false for a stream whose server has already passed that check
     */
    public function __construct(
        public readonly Url $url,
        public readonly Address $address,
        private readonly mixed $stream,
        float $timeout,
        public readonly ?PersistentSlot $slot = null,
        private readonly bool $asksVersion = true,
    ) {
        $this->host = $address->host;
        $this->isOnlyAddress = $address->aloneInFamily && count(array_unique($url->hosts)) === 1;
        try {
            // A server that requires no login would enqueue the credentials as a message, so ask first.
            // qserver answers an unknown stats group with END, and memcached with ERROR.
            $this->firstReply = $this->handshake("stats qserver\r\n", $timeout);
        } catch (ConnectionException $error) {
            $this->close();
            throw $error;
        }
    }

    public static function open(Url $url, Address $address, float $timeout, ?PersistentSlot $slot = null): self
    {
        $tls = Socket::tlsOptions($url);
        return new self($url, $address, Socket::open($address, $tls, $timeout, $slot), $timeout, $slot);
    }

    /**
     * Logs in if the server demands it, and refuses a server that is not qserver 2.0 or later.
     *
     * @param ?float $limit replaces the URL's timeout
     */
    public function logIn(?float $limit = null): void
    {
        $url = $this->url;
        $reply = $this->firstReply;
        if ($url->user !== null && str_contains($reply->line, 'unauthenticated')) {
            $this->readVersion(); // refused too, so the login asks again
            $token = "$url->user {$url->password()}";
            $reply = $this->handshake('set login 0 0 ' . strlen($token) . "\r\n$token\r\n", $limit);
            self::$refusedLogins += (int) ($reply->code !== 'STORED');
        }
        $reply->expect($this->host, 'END', 'STORED');

        if (preg_match('/^VERSION (1\.\d+)\./', $this->readVersion(), $match)) {
            throw new RefusedException(
                "$this->host: the server runs qserver $match[1], but this package needs 2.0 or later: "
                    . 'upgrade the server first, as docs/upgrading.md describes',
            );
        }
    }

    /** Call this before any command, after which a follower would forward the question to its leader. */
    public function askRole(float $limit): void
    {
        $this->write("stats\r\n", $limit);
        $this->startWaiting(limit: $limit);
        $stats = [];
        while (str_starts_with($line = $this->line(), 'STAT ')) {
            if (preg_match('/^STAT cluster_(role|leader) (.+)\r$/', $line, $match)) {
                $stats[$match[1]] = $match[2];
            }
        }

        $this->role = match ($stats['role'] ?? null) {
            null => Role::NO_CLUSTER,
            'leader' => Role::LEADER,
            default => Role::FOLLOWER,
        };
        $this->leaderName = $stats['leader'] ?? null;
        $this->askedAt = Clock::now();
        $this->reservations = $this->role === Role::FOLLOWER ? new Reservations() : null;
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
        $this->readReplyAhead();
        $this->startWaiting($wait);
        foreach ($commands as $key => $command) {
            $replies[$key] = $this->available($this->receive($command));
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
        $this->readReplyAhead();
        $this->startWaiting();
        foreach ($commands as $key => $command) {
            $replies[$key] = $this->receive($command);
        }

        array_map($this->available(...), $replies);
        $this->slot?->mark($this->stream, idle: true);
    }

    /** Sends a command at once, and leaves its reply for the next exchange to read. */
    public function sendAhead(Command $command): void
    {
        $this->replyAhead = null;
        $this->send([$command]);
        $this->sentAhead = $command;
    }

    public function readReplyAhead(): void
    {
        if ($this->sentAhead !== null) {
            $this->startWaiting();
            $this->replyAhead = $this->receive($this->sentAhead);
            $this->sentAhead = null;
        }
    }

    /** Like call(), but $limit replaces the URL's timeout. */
    public function callWithin(Command $command, float $limit): Reply
    {
        $this->send([$command]);
        $this->readReplyAhead();
        $this->startWaiting(limit: $limit);
        return $this->available($this->receive($command));
    }

    /** Reports, without waiting, whether the server has closed the connection. */
    public function hasEnded(): bool
    {
        return feof($this->stream);
    }

    public function close(): void
    {
        @fclose($this->stream);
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

    /** Reads one reply. Each gets the whole time that the last startWaiting() has allowed. */
    private function receive(Command $command): Reply
    {
        $line = $this->line();
        // Of statistics, only the history and the queues' names are kept: there are some twenty lines for each queue.
        for ($value = ''; str_starts_with($line, 'STAT '); $line = $this->line()) {
            $value .= preg_match('/^STAT (?|queue_(\S+)_ready \d+|repl_history (\w+))\r$/', $line, $m) ? "$m[1]\n" : '';
        }
        if (str_starts_with($line, 'VA ')) {
            $value = $this->read((int) substr($line, 3));
            $this->read(2);
        }

        $reply = new Reply(substr($line, 0, -2), $value);
        $this->reservations?->track($command, $reply);
        return $reply;
    }

    /**
     * Reads only one line, so that another server's statistics do not pass for END. The request for the version goes in
     * the same write, which saves a round trip. readVersion() reads its reply.
     */
    private function handshake(#[\SensitiveParameter] string $data, ?float $limit): Reply
    {
        $this->write($this->asksVersion ? "{$data}version\r\n" : $data, $limit);
        $this->startWaiting(1, $limit); // a wrong password is answered a second late
        // In TLS 1.3, the first read reports that the server has refused the client's certificate.
        $start = (string) Socket::attempt($this->host, fn () => fgets($this->stream, self::LINE_SIZE));
        return $this->available(new Reply(substr($this->line($start), 0, -2)));
    }

    private function readVersion(): string
    {
        return $this->asksVersion ? $this->line() : '';
    }

    private function available(Reply $reply): Reply
    {
        return $reply->isUnavailable() ? throw new ConnectionException("$this->host: $reply->line") : $reply;
    }

    /** Returns early if the server closed the connection, since its reply may give the reason. */
    private function write(#[\SensitiveParameter] string $data, ?float $limit = null): void
    {
        $this->startWaiting(limit: $limit);
        for ($offset = 0; $offset < strlen($data); $offset += $written) {
            $slice = substr($data, $offset, self::WRITE_SIZE);
            $written = (int) @fwrite($this->stream, $slice);
            if ($written < strlen($slice) && $this->timedOut()) {
                $this->keepWaiting($written);
            } elseif ($written === 0) {
                return;
            } else {
                $this->noteProgress();
            }
        }
    }

    /** @param ?string $part the result of the first read, if the caller has made it */
    private function line(?string $part = null): string
    {
        $line = $part ??= (string) @fgets($this->stream, self::LINE_SIZE);
        while (!str_ends_with($line, "\r\n")) {
            $this->keepWaiting(strlen($part));
            $line .= $part = (string) @fgets($this->stream, self::LINE_SIZE);
        }
        $this->noteProgress();
        return $line;
    }

    private function read(int $length): string
    {
        $data = $part = (string) @stream_get_contents($this->stream, $length);
        while (strlen($data) < $length) {
            $this->keepWaiting(strlen($part));
            $data .= $part = (string) @stream_get_contents($this->stream, $length - strlen($data));
        }
        $this->noteProgress();
        return $data;
    }

    /** Allows $wait seconds on top of the timeout. A $limit replaces both, and then no other server is asked. */
    private function startWaiting(float $wait = 0, ?float $limit = null): void
    {
        $mayAsk = $limit === null && !$this->isOnlyAddress && $this->role !== Role::NO_CLUSTER;
        $this->limit = $limit ?? $this->url->timeout + $wait;
        $this->interval = min($this->limit, $mayAsk ? $wait + self::LATE : INF);
        $this->setTimeout($this->interval);
    }

    /** Follows a read or write that has ended early, after $bytes. It throws unless another should follow. */
    private function keepWaiting(int $bytes): void
    {
        if (!$this->timedOut() || $this->interval >= $this->limit) {
            throw $this->broken();
        }
        if ($this->leftBehind && $bytes === 0) {
            throw new ConnectionException("$this->host: no reply, and the cluster has another leader");
        }

        $now = Clock::now();
        if ($this->silentSince === null) {
            $this->silentSince = $now - $this->interval;
        } elseif ($bytes > 0) {
            $this->noteProgress();
            return;
        }

        $until = min($now + self::LATE, $this->silentSince + $this->limit);
        if ($until - $now < 2 * Socket::MIN_TIMEOUT) { // PHP rounds its waits down
            throw $this->broken();
        }
        if ($this->role !== Role::NO_CLUSTER) {
            $this->leftBehind = Cluster::of($this->url)->hasLeftBehind($this, $until);
        }
        $this->setTimeout($this->leftBehind ? 0 : $until - Clock::now()); // the reply may have arrived meanwhile
    }

    private function noteProgress(): void
    {
        if ($this->silentSince !== null) {
            $this->silentSince = null;
            $this->leftBehind = false;
            $this->setTimeout($this->interval);
        }
    }

    private function setTimeout(float $seconds): void
    {
        $seconds = max($seconds, Socket::MIN_TIMEOUT);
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
