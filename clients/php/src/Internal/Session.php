<?php

declare(strict_types=1);

namespace Qserver\Internal;

use Closure;
use Qserver\Exception\AuthenticationException;
use Qserver\Exception\ConnectionException;
use Qserver\Exception\NotSentException;
use Qserver\Exception\OutcomeUnknownException;
use Qserver\Exception\RefusedException;
use Qserver\Url;

/**
 * Sends commands to the first host that serves them, reconnecting as needed. Outside web requests, it moves to a
 * cluster's leader.
 *
 * @internal
 */
final class Session
{
    /** The number of attempts that have ended without telling whether their commands were executed. */
    public int $interruptions = 0;

    /**
     * The idle connection, by process ID. A forked child neither uses nor closes its parent's, which would end the TLS
     * session. A call removes the connection while using it, so a call from a signal handler opens another.
     *
     * @var array<int, Connection>
     */
    private array $idle = [];
    private bool $followsLeader;
    private ?Address $last = null;
    private ?Command $greeting = null;
    private readonly Refusals $refusals;

    public function __construct(private readonly Url $url, private bool $persistent = false)
    {
        $this->refusals = new Refusals();
        $this->followsLeader = !Host::servesWebRequests();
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

    /** Tries only the open connection, which must not be persistent, and waits at most $limit seconds. */
    public function callWithin(Command $command, float $limit): Reply
    {
        $reply = null;
        $connection = $this->idle[Host::pid()] ?? null;
        $this->tryOn($connection, static function () use ($connection, $command, $limit, &$reply): void {
            $reply = $connection->callWithin($command, $limit);
        });
        return $reply ?? throw new ConnectionException('no reply on the open connection');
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
        $earlierInterruptions = $this->interruptions;
        $pid = Host::pid();
        $connection = $this->idle[$pid] ?? null;
        unset($this->idle[$pid]);
        $slot = $this->persistent ? $connection?->slot ?? PersistentSlot::claim($this->url) : null;

        if ($connection?->hasEnded()) { // an attempt on it would count as an interruption
            $this->discard($connection);
            $connection = null;
        }

        // An idle connection may have broken long ago: its failure does not count, and it cannot be trusted
        // with a command that is sent only once, unless resume() has just checked it.
        $connection = ($repeatable ? $connection : null) ?? $this->resume($slot);
        $sent = $connection !== null;
        if ($connection !== null) {
            $leader = $this->findLeader($connection, $commands);
            if ($leader !== null && $this->greet($leader) === null) {
                $connection = $leader;
            }

            $error = $this->attempt($connection, $commands, $replies, $wait, $repeatable);
            if ($error === null) {
                return;
            }
        }

        $first = $this->cluster()?->leader ?? $this->last;
        $rounds = new Rounds($this->url, $this->url->hosts, $deadline, $first, $this->refusals);
        $open = fn (Address $address, float $limit): Connection => $this->open($address, $limit, $slot);
        try {
            foreach ($rounds->reach($open) as $address => $connection) {
                $error = $this->greet($connection);
                $sent = $sent || $error === null;
                $unanswered = array_diff_key($commands, $replies);
                $interrupted = $this->interruptions > $earlierInterruptions;
                $error ??= $this->attempt($connection, $unanswered, $replies, $wait, $repeatable);
                foreach (array_intersect_key($replies, $unanswered) as $key => $reply) {
                    $reply->mayBeStored = $interrupted && $commands[$key]->option('dedup') !== null;
                }
                if ($error === null) {
                    return;
                }
                $rounds->fail($address, $error);
            }
        } catch (RefusedException $refusal) { // of a new connection, so it says nothing about an earlier attempt
            throw $this->interruptions > $earlierInterruptions ? OutcomeUnknownException::after($refusal) : $refusal;
        }

        $error = $rounds->error();
        $code = $rounds->certificatesRefused() ? Socket::BAD_CERTIFICATE : 0;
        throw $sent
            ? new OutcomeUnknownException("{$error->getMessage()}; the outcome is unknown", $code, $error)
            : new NotSentException("{$error->getMessage()}; nothing was sent", $code, $error);
    }

    /**
     * Sends the commands once, if a connection is open. They settle one job and reserve the next, so that the
     * connection would never be free for a move. While a search is due, it therefore sends nothing.
     *
     * @param list<Command> $commands
     * @return list<Reply> those that arrived, including errors
     */
    public function tryOnce(array $commands): array
    {
        $replies = [];
        $connection = $this->betweenJobs();
        $this->tryOn($connection, static function () use ($connection, $commands, &$replies): void {
            $connection->exchangeAll($commands, $replies);
        });
        return $replies;
    }

    /** Like tryOnce(), but does not wait. Returns the connection for replyAhead(), or null if sending has failed. */
    public function sendAhead(Command $command): ?Connection
    {
        $connection = $this->betweenJobs();
        return $this->tryOn($connection, static fn () => $connection->sendAhead($command)) ? $connection : null;
    }

    /** Returns null if the connection has ended without the reply. It waits unless a later call has read that. */
    public function replyAhead(Connection $connection): ?Reply
    {
        if ($connection->replyAhead === null) {
            $this->tryOn($connection, $connection->readReplyAhead(...));
        }
        return $connection->replyAhead;
    }

    public function close(): void
    {
        $connection = $this->idle[Host::pid()] ?? null;
        unset($this->idle[Host::pid()]);
        $connection?->close();
    }

    /** Returns the idle connection, unless it should search for the leader once its job is settled. */
    private function betweenJobs(): ?Connection
    {
        $connection = $this->idle[Host::pid()] ?? null;
        return $connection === null || $this->isSearchDue($connection, settling: 1) ? null : $connection;
    }

    /** Runs $use if the connection is the idle one, and reports whether it has succeeded. */
    private function tryOn(?Connection $connection, Closure $use): bool
    {
        $pid = Host::pid();
        if ($connection === null || $connection !== ($this->idle[$pid] ?? null)) {
            return false;
        }

        unset($this->idle[$pid]);
        try {
            $use();
            $this->idle[$pid] = $connection;
            return true;
        } catch (ConnectionException) {
            $this->discard($connection);
            return false;
        }
    }

    private function cluster(): ?Cluster
    {
        return $this->followsLeader ? Cluster::of($this->url) : null;
    }

    /** @param int $settling the number of its jobs that the caller is about to settle */
    private function isSearchDue(Connection $connection, int $settling = 0): bool
    {
        return $connection->role === Role::FOLLOWER
            && $connection->reservations->count() <= $settling
            && $this->cluster()?->isSearchDue($connection);
    }

    /**
     * Returns a connection that should replace this one, if any.
     *
     * @param array<int, Command> $commands those that are about to be sent
     */
    private function findLeader(Connection $connection, array $commands): ?Connection
    {
        if (!$this->isSearchDue($connection)) {
            return null;
        }

        // A job's lease could expire during the search, just before the request that settles or extends it.
        $concernsJob = static fn (Command $command): bool => $command->option('id') !== null;
        return array_filter($commands, $concernsJob) ? null : $this->cluster()->search($connection, $this->refusals);
    }

    /** Returns a logged-in connection. */
    private function open(Address $address, float $limit, ?PersistentSlot $slot): Connection
    {
        $connection = null;
        try {
            $connection = Connection::open($this->url, $address, $limit, $slot);
            $this->refusals->guard($address, $connection->logIn(...));
            if ($this->followsLeader && !$connection->isOnlyAddress) {
                $connection->askRole($limit);
                $this->cluster()->noteAnswer($connection);
            }
            return $connection;
        } catch (ConnectionException | RefusedException $error) {
            $connection?->close();
            $this->cluster()?->noteFailure($address);
            throw $error;
        }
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
            $connection = new Connection($this->url, $address, $stream, $limit, $slot, asksVersion: false);
        } catch (ConnectionException) {
            $this->last = $address;
            $address->failed = true;
            return null;
        }

        try {
            $this->refusals->guard($address, $connection->logIn(...));
            return $connection;
        } catch (ConnectionException | AuthenticationException) {
            $connection->close();
            return null;
        }
    }

    private function greet(Connection $connection): ?ConnectionException
    {
        try {
            if ($this->greeting !== null) {
                $connection->call($this->greeting);
            }
            return null;
        } catch (ConnectionException $error) {
            $this->discard($connection);
            return $error;
        }
    }

    private function discard(Connection $connection): void
    {
        $connection->close();
        $connection->address->failed = true;
        $this->cluster()?->noteFailure($connection->address);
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
            $connection->exchange($commands, $replies, $wait);
            $this->idle[Host::pid()] = $connection;
            return null;
        } catch (ConnectionException $error) {
            $this->discard($connection);
            // After "no leader", the server may still run the commands that follow the refused one.
            $withoutEffect = count(array_diff_key($commands, $replies)) === 1 ? 'read-only|no leader' : 'read-only';
            if (preg_match("/SERVER_ERROR ($withoutEffect)/", $error->getMessage())) {
                return $error;
            }

            $this->interruptions++;
            return $repeatable ? $error : throw OutcomeUnknownException::after($error);
        }
    }
}
