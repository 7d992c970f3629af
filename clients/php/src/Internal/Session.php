<?php

declare(strict_types=1);

namespace Qserver\Internal;

use Qserver\Exception\AuthenticationException;
use Qserver\Exception\ConnectionException;
use Qserver\Exception\NotSentException;
use Qserver\Exception\OutcomeUnknownException;
use Qserver\Exception\RefusedException;
use Qserver\Url;

/**
 * Sends commands to the first host that serves them, reconnecting as needed. In a long-lived program, it moves to a
 * cluster's leader.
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
    /** @var array<int, Leader> by process ID, since a forked child must not touch its parent's search either */
    private array $leaders = [];
    private bool $followsLeader;
    private ?Address $last = null;
    private ?Command $greeting = null;
    private readonly Refusals $refusals;

    public function __construct(private readonly Url $url, private bool $persistent = false)
    {
        $this->refusals = new Refusals();

        // A web request never searches, and Laravel Octane serves them from the command line.
        $isOctane = (bool) ($_SERVER['LARAVEL_OCTANE'] ?? Host::variable('LARAVEL_OCTANE'));
        $this->followsLeader = PHP_SAPI === 'cli' && !$isOctane;
    }

    /** Sets a command that starts every connection, and whose reply is ignored. */
    public function greetWith(Command $greeting): void
    {
        $this->greeting = $greeting;
        $this->stopPersisting();
        $this->close();
    }

    /** Call this before the connection gets state that a later web request must not inherit, such as a reservation. */
    public function stopPersisting(): void
    {
        if ($this->persistent) {
            $this->persistent = false;
            unset($this->idle[Host::pid()]);
        }
    }

    /** Keeps later connections from searching for the leader, and from moving to it. */
    public function ignoreLeader(): void
    {
        $this->followsLeader = false;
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
        $pid = Host::pid();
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
        $pid = Host::pid();
        $connection = $this->idle[$pid] ?? null;
        unset($this->idle[$pid]);
        $slot = $this->persistent ? $connection?->slot ?? PersistentSlot::claim($this->url) : null;

        if ($connection?->placement !== null && (!$repeatable || $connection->placement->shouldMove())) {
            $connection->reportIfBroken(); // it carries no further request, which would reveal a change of leader
        }
        if ($connection?->placement?->shouldMove()) {
            $connection->close();
            $connection = null;
        }

        // An idle connection may have been closed long ago: its failure does not count, and it cannot be trusted
        // with a command that is sent only once, unless resume() has just checked it.
        $connection = ($repeatable ? $connection : null) ?? $this->resume($slot);
        $sent = $connection !== null;
        if ($connection !== null) {
            $error = $this->attempt($connection, $commands, $replies, $wait, $repeatable);
            if ($error === null) {
                return;
            }
        }

        $leader = $this->leader()?->address();
        $rounds = new Rounds($this->url, $this->url->hosts, $deadline, $this->last, $leader, $this->refusals);
        $open = fn (Address $address, float $limit): Connection => $this->open($address, $limit, $slot);
        foreach ($rounds->reach($open) as $address => $connection) {
            $error = $this->prepare($connection);
            $sent = $sent || $error === null;
            $error ??= $this->attempt($connection, array_diff_key($commands, $replies), $replies, $wait, $repeatable);
            if ($error === null) {
                return;
            }
            $rounds->fail($address, $error);
        }

        $error = $rounds->error();
        $code = $rounds->certificatesRefused() ? Socket::BAD_CERTIFICATE : 0;
        throw $sent
            ? new OutcomeUnknownException("{$error->getMessage()}; the outcome is unknown", $code, $error)
            : new NotSentException("{$error->getMessage()}; nothing was sent", $code, $error);
    }

    /**
     * Sends the commands once, if a connection is open. They settle one job and reserve the next, so that the
     * connection would never be free for a move or a lookup. While one of those is due, it therefore sends nothing.
     *
     * @param list<Command> $commands
     * @return list<Reply> those that arrived, including errors
     */
    public function tryOnce(array $commands): array
    {
        $pid = Host::pid();
        $connection = $this->idle[$pid] ?? null;
        if ($connection === null || $connection->placement?->needsGapBetweenJobs()) {
            return [];
        }

        unset($this->idle[$pid]);
        $replies = [];
        try {
            $connection->placement?->beforeRequest($commands);
            $connection->exchangeAll($commands, $replies);
            $connection->placement?->afterSuccess($commands, $replies);
            $this->idle[$pid] = $connection;
        } catch (ConnectionException) {
            $connection->placement?->afterFailure();
            $connection->close();
            $connection->address->failed = true;
        }
        return $replies;
    }

    public function close(): void
    {
        $connection = $this->idle[Host::pid()] ?? null;
        unset($this->idle[Host::pid()]);
        $connection?->close();
        ($this->leaders[Host::pid()] ?? null)?->stopIfUnused();
    }

    private function leader(): ?Leader
    {
        return $this->followsLeader ? $this->leaders[Host::pid()] ??= Leader::of($this->url) : null;
    }

    private function open(Address $address, float $limit, ?PersistentSlot $slot): Connection
    {
        $leader = $this->leader();
        try {
            $connection = Connection::open($this->url, $address, $limit, $slot);
        } catch (ConnectionException $error) {
            $leader?->noteFailure();
            throw $error;
        }

        if ($leader !== null) {
            $connection->follow($leader);
        }
        return $connection;
    }

    /** Returns an earlier request's connection, if its server responds as quickly as it would have to on a new one. */
    private function resume(?PersistentSlot $slot): ?Connection
    {
        [$address, $stream] = $slot?->find() ?? [null, null];
        if ($address === null) {
            return null;
        }
        $hasAlternative = count($this->url->hosts) > 1 || !$address->alone || $this->url->connectTimeout !== null;
        $limit = min($this->url->timeout, $hasAlternative ? Socket::SHORT_TIMEOUT : INF);
        try {
            $connection = new Connection($this->url, $address, $stream, $limit, $slot);
            return $this->prepare($connection) === null ? $connection : null;
        } catch (ConnectionException) {
            $this->last = $address;
            $address->failed = true;
            return null;
        }
    }

    private function prepare(Connection $connection): ConnectionException|AuthenticationException|null
    {
        try {
            $this->refusals->guard($connection->address, $connection->logIn(...));
            if ($this->greeting !== null) {
                $connection->call($this->greeting);
            }
            return null;
        } catch (ConnectionException | AuthenticationException $error) {
            $connection->placement?->afterFailure();
            $connection->close();
            return $error;
        } catch (RefusedException $error) {
            $connection->placement?->afterFailure(); // or every later call would start with a leader that refuses it
            throw $error;
        }
    }

    /**
     * Returns null on success, or an error after which the unanswered commands may be sent again.
     *
     * @param array<int, Command> $commands
     * @param array<int, Reply> $replies
     */
    private function attempt(
        Connection $connection,
        array $commands,
        array &$replies,
        float $wait,
        bool $repeatable,
    ): ?ConnectionException {
        $this->last = $connection->address;
        try {
            $connection->placement?->beforeRequest($commands);
            $connection->exchange($commands, $replies, $wait);
            $connection->placement?->afterSuccess($commands, $replies);
            $this->idle[Host::pid()] = $connection;
            return null;
        } catch (ConnectionException $error) {
            $connection->placement?->afterFailure();
            $connection->close();
            $connection->address->failed = true;
            return $repeatable || str_contains($error->getMessage(), 'SERVER_ERROR read-only')
                ? $error
                : throw new OutcomeUnknownException("{$error->getMessage()}; the outcome is unknown", 0, $error);
        }
    }
}
