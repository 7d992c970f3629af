<?php

declare(strict_types=1);

namespace Qserver\Internal;

use Closure;
use Qserver\Exception\QserverException;
use Qserver\Url;

/**
 * Asks a URL's addresses about their leader: to bypass a follower, which halves the rate, and when a reply is late.
 * It holds no socket, so a forked child can go on using it.
 *
 * @internal
 */
final class Cluster
{
    private const FIRST_PAUSE = 1;
    private const MAX_PAUSE = 60;
    /** Seconds for each step of a question about a late reply, which may lie unread meanwhile. */
    private const QUESTION_STEP = 0.5;

    /** @var array<string, self> */
    private static array $shared = [];

    /** Where new connections start. */
    public ?Address $leader = null;
    private ?string $leaderName = null;
    private float $pause = 0;
    private float $searchAt = 0;
    /** Chooses the address to ask about a late reply. */
    private int $turn;
    /** @var array<int|string, true> the hosts that an unfinished search has looked up, and the targets it has asked */
    private array $stepsDone = [];

    /** @param list<string> $hosts */
    private function __construct(private readonly array $hosts)
    {
        $this->turn = random_int(0, 1 << 16);
    }

    /** Returns the object that this process's clients with the same servers and user share. */
    public static function of(Url $url): self
    {
        return self::$shared[implode(',', [$url->user, ...$url->hosts])] ??= new self($url->hosts);
    }

    /** Notes what a new connection was told. */
    public function noteAnswer(Connection $connection): void
    {
        if ($connection->leaderName !== null && $connection->leaderName !== $this->leaderName) {
            $this->leaderName = $connection->leaderName;
            $this->leader = null;
            $this->pause = $this->searchAt = 0;
        }

        if ($connection->role === Role::LEADER) {
            $this->leader = $connection->address;
            $this->pause = 0;
        }
    }

    public function noteFailure(Address $address): void
    {
        if ($address->target === $this->leader?->target) {
            $this->leader = null;
        }
    }

    /** A new connection does not search, so that a script or a forked child never pays for that. */
    public function isSearchDue(Connection $follower): bool
    {
        return Clock::now() >= max($this->searchAt, $follower->askedAt + self::FIRST_PAUSE);
    }

    /**
     * Returns a logged-in connection to the leader, if that answers promptly. No step begins after the short timeout:
     * the next search takes those that are left.
     */
    public function search(Connection $follower, Refusals $refusals): ?Connection
    {
        $deadline = Clock::now() + Socket::SHORT_TIMEOUT;
        $done = $this->stepsDone;
        unset($done[$this->leader->target ?? '']);

        $leader = null;
        while (!$leader && ($steps = array_diff_key($this->steps($follower), $done)) && Clock::now() < $deadline) {
            $done[array_key_first($steps)] = true;
            $step = reset($steps);
            if (is_string($step)) {
                Address::refresh($step, Socket::SHORT_TIMEOUT);
                continue;
            }

            $connection = $this->ask($follower->url, $step, static fn (): float => Socket::SHORT_TIMEOUT, $refusals);
            if ($connection?->role === Role::LEADER) {
                $leader = $connection;
                $this->noteAnswer($leader);
            }
        }

        $this->stepsDone = $leader === null && $steps ? $done : [];
        $this->pauseSearches(); // also after a success, since the leader may then fail every request
        return $leader;
    }

    /** Asks one other address, by $deadline, whether the cluster has gone on without a late connection's server. */
    public function hasLeftBehind(Connection $late, float $deadline): bool
    {
        $remaining = static fn (): float => $deadline - Clock::now();
        $step = static fn (): float => max(0, min($remaining(), self::QUESTION_STEP));
        $hosts = $this->otherHosts($late->address);
        $turn = $this->turn++;
        if ($hosts === []) {
            return false;
        }

        $index = $hosts[$turn % count($hosts)];
        if (Address::remembered($index, $this->hosts[$index]) === []) {
            Address::refresh($this->hosts[$index], $step());
        }
        $others = $this->others($index, $late->address);
        if ($others === []) {
            return false;
        }

        usort($others, static fn (Address $a, Address $b): int => $a->target <=> $b->target);
        $other = $this->ask($late->url, $others[intdiv($turn, count($hosts)) % count($others)], $step);
        if ($other === null) { // it may have a new address
            Address::refresh($this->hosts[$index], $step());
        }

        if ($late->leaderName !== null) {
            return $other?->leaderName !== null && $other->leaderName !== $late->leaderName;
        }

        // There is no name to compare, as in a web request. That another address leads is not enough, because the late
        // server may be forwarding to it. Such a follower still answers for itself.
        if ($late->role === Role::UNASKED && $other?->role === Role::NO_CLUSTER) {
            $late->role = Role::NO_CLUSTER;
        }
        if ($other?->role !== Role::LEADER || $remaining() < Socket::SHORT_TIMEOUT) {
            return false;
        }
        return !self::responds($late->url, $late->address);
    }

    /**
     * Returns the remembered addresses, and then the hosts to look up, of which those without addresses come first.
     *
     * @return array<int|string, Address|string> by target or position
     */
    private function steps(Connection $follower): array
    {
        $addresses = $this->leader === null ? [] : [clone $this->leader];
        if ($follower->leaderName === null) { // it may have been elected since
            $addresses[] = $follower->address;
        }

        $unknown = $known = [];
        foreach ($this->otherHosts($follower->address) as $index) {
            if ($others = $this->others($index, $follower->address)) {
                $known[$index] = $this->hosts[$index];
                array_push($addresses, ...$others);
            } else {
                $unknown[$index] = $this->hosts[$index];
            }
        }
        return array_column($addresses, null, 'target') + $unknown + $known;
    }

    private function pauseSearches(): void
    {
        $this->pause = min(max(self::FIRST_PAUSE, 2 * $this->pause), self::MAX_PAUSE);
        $this->searchAt = Clock::now() + 0.75 * $this->pause + Clock::jitter(0.25 * $this->pause);
    }

    /**
     * Returns a new connection that knows its server's role, or null after any error.
     *
     * @param Closure(): float $limit returns the seconds for the next step
     */
    private function ask(Url $url, Address $address, Closure $limit, Refusals $refusals = new Refusals()): ?Connection
    {
        $step = static fn (): float => max(Socket::MIN_TIMEOUT, min($limit(), $url->timeout));
        set_error_handler(static fn (): bool => true); // the application's handler may throw, even despite @
        try {
            $stream = Socket::open($address, Socket::tlsOptions($url), $step());
            $connection = new Connection($url, $address, $stream, $step());
            $refusals->guard($address, static fn () => $connection->logIn($step()));
            $connection->askRole($step());
            return $connection;
        } catch (QserverException) {
            $this->noteFailure($address);
            return null;
        } finally {
            restore_error_handler();
        }
    }

    private static function responds(Url $url, Address $address): bool
    {
        try {
            Connection::open($url, $address, Socket::SHORT_TIMEOUT);
            return true;
        } catch (QserverException) {
            return false;
        }
    }

    /** @return list<int> the positions of the hosts that may have another server than $own */
    private function otherHosts(Address $own): array
    {
        return array_keys(array_diff(array_unique($this->hosts), $own->aloneInFamily ? [$own->host] : []));
    }

    /** @return list<Address> one for each of a host's servers, except $own */
    private function others(int $index, Address $own): array
    {
        $addresses = Address::remembered($index, $this->hosts[$index]);
        $sameFamily = array_filter($addresses, static fn (Address $each): bool => $each->isIpv6() === $own->isIpv6());
        $isOther = static fn (Address $each): bool => $each->target !== $own->target;
        return array_values(array_filter($sameFamily ?: $addresses, $isOther));
    }
}
