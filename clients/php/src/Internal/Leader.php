<?php

declare(strict_types=1);

namespace Qserver\Internal;

use Generator;
use Qserver\Url;
use WeakMap;
use WeakReference;

/**
 * What one process knows about a cluster's leader, and when it searches for it. A follower forwards every command to
 * the leader, which halves the rate.
 *
 * PHP has no threads, so a search advances by one non-blocking step before each request.
 *
 * @internal
 */
final class Leader
{
    /** Successful round trips before a search, so that a short program makes none. */
    private const ROUND_TRIPS = 100;
    /** Spreads out the searches of the many processes that one change of leader disconnects. */
    private const MAX_DELAY = 2;
    private const FIRST_PAUSE = 1;
    private const MAX_PAUSE = 60;

    /** @var array<string, WeakReference<self>> by process and connection settings */
    private static array $shared = [];

    private readonly LeaderSearch $search;
    /** @var WeakMap<Placement, true> one for each open connection */
    private readonly WeakMap $placements;
    private ?Address $address = null;
    private float $foundAt = 0;
    private int $roundTrips = 0;
    /** Null until enough round trips have succeeded, and INF if only a failure can cause another search. */
    private ?float $searchAt = null;
    /** The pause after the last search, if that found no leader. */
    private float $pause = 0;
    private float $pausedUntil = 0;
    private ?Generator $running = null;
    private bool $inStep = false;

    private function __construct(private readonly Url $url)
    {
        $this->search = new LeaderSearch($url);
        $this->placements = new WeakMap();
    }

    /** Returns the object that this process's clients with the same servers and login share. */
    public static function of(Url $url): self
    {
        $settings = [$url->hosts, $url->user, $url->password(), $url->tls, $url->ca, $url->cert, $url->key];
        $key = hash('sha256', serialize([Host::pid(), $url->timeout, ...$settings]));

        $leader = (self::$shared[$key] ?? null)?->get() ?? new self($url);
        self::$shared[$key] = WeakReference::create($leader);
        return $leader;
    }

    /** Returns null while the leader is unknown. */
    public function address(): ?Address
    {
        return $this->address;
    }

    /** Returns when the current address() was found. */
    public function foundAt(): float
    {
        return $this->foundAt;
    }

    /**
     * Registers a new connection. Returns null if it has nowhere to move, or if this process cannot search.
     *
     * @param resource $stream
     */
    public function place(Address $address, $stream): ?Placement
    {
        $isOnlyAddress = $address->aloneInFamily && count(array_unique($this->url->hosts)) === 1;
        if ($isOnlyAddress || !RoleProbe::isAvailable()) {
            return null;
        }

        $placement = new Placement($this, $address->connectedBy($stream));
        $this->placements[$placement] = true;
        return $placement;
    }

    public function countRoundTrip(): void
    {
        if (++$this->roundTrips === self::ROUND_TRIPS) {
            $this->searchAt ??= $this->pause > 0 ? $this->pausedUntil : Clock::now() + Clock::jitter(self::MAX_DELAY);
        }
    }

    /** A change of leader closes every connection, so any failure means that the leader may have changed. */
    public function noteFailure(): void
    {
        $this->address = null;
        $this->running = null;
        $this->roundTrips = 0;
        $this->searchAt = null;
        $this->pause = 0;
    }

    /** Reports whether the next step of the search is a DNS lookup, which blocks. */
    public function awaitsLookup(): bool
    {
        return !$this->inStep && $this->running?->current() === LeaderSearch::LOOKUP;
    }

    /** Starts a search that is due, or continues the running one as far as it gets without waiting for a server. */
    public function advance(Address $inUse): void
    {
        // A signal handler can make a call in the middle of a step.
        if ($this->searchAt === null || $this->inStep || Clock::now() < $this->searchAt) {
            return;
        }

        set_error_handler(static fn (): bool => true); // the application's handler may throw, even despite @
        try {
            $this->inStep = true;
            $this->step($inUse);
        } finally {
            $this->inStep = false;
            restore_error_handler();
        }
    }

    /**
     * Ends the running search and forgets the leader, unless another client still has a connection. Without one, no
     * failure would reveal a change of leader.
     */
    public function stopIfUnused(): void
    {
        if (count($this->placements) > 0) {
            return;
        }

        if ($this->running !== null) {
            $this->finish(null);
        } elseif ($this->address !== null) {
            $this->noteFailure();
        }
    }

    private function step(Address $inUse): void
    {
        // An exception from a signal handler ends a generator without a result.
        $running = $this->running;
        if ($running?->valid()) {
            $running->next();
        } else {
            $running = $this->running = $this->search->run($inUse);
        }

        $hasEnded = !$running->valid(); // this also runs a new generator up to its first wait
        if ($hasEnded && $running === $this->running) {
            $this->finish($running->getReturn());
        }
    }

    /** @param Address|string|null $result that of LeaderSearch::run() */
    private function finish(Address|string|null $result): void
    {
        $this->running = null;
        if ($result === null) {
            $this->pause = min(max(self::FIRST_PAUSE, 2 * $this->pause), self::MAX_PAUSE);
            $this->pausedUntil = Clock::now() + $this->pause;
            $this->roundTrips = 0;
            $this->searchAt = null;
            return;
        }

        $this->searchAt = INF;
        if ($result instanceof Address) {
            $this->foundAt = Clock::now();

            // Calls connect to this copy, which has never failed. Without aloneInFamily, each gets a Placement.
            $this->address = new Address($result->index, $result->host, $result->target, $result->alone, false);
        }
    }
}
