<?php

declare(strict_types=1);

namespace Qserver\Internal;

use Closure;
use Generator;
use Qserver\Exception\AuthenticationException;
use Qserver\Exception\ConnectionException;
use Qserver\Exception\RefusedException;
use Qserver\Url;

/**
 * One call's attempts to reach a server, until the retry time is over and every server was tried.
 *
 * A powered-off host sends no refusal, so a server gets only a short time while another remains in the round. One that
 * misses it may just be slow: it moves to the end of the round, and gets the full timeout there.
 *
 * A server that refuses the login, is too old or is not qserver may be the only such one, so that ends the call only if
 * every host refuses.
 *
 * @internal
 */
final class Rounds
{
    /** @var array<int, ConnectionException> each host's most informative error in this round; the latest is last */
    private array $errors = [];
    private bool $certificatesRefused = false;
    /** The previous round's refusal. The last round may end before it reaches that host. */
    private ?RefusedException $earlierRefusal = null;

    /**
     * @param non-empty-list<string> $hosts
     * @param ?Address $last the server that was last used
     * @param ?Refusals $refusals is emptied if every host refuses, so that a later call finds corrected servers
     */
    public function __construct(
        private readonly Url $url,
        private readonly array $hosts,
        private readonly float $deadline,
        private readonly ?Address $last = null,
        private readonly ?Refusals $refusals = null,
    ) {
    }

    /**
     * Yields the result of $open for each server that responds. Call fail() if that server then cannot serve.
     *
     * @template T
     * @param Closure(Address, float): T $open gets a first response, with a limit in seconds for each step
     * @return Generator<Address, T>
     * @throws RefusedException if a host has refused, and each other one has too or has failed over a certificate
     */
    public function reach(Closure $open): Generator
    {
        for ($round = 1;; $round++) {
            $this->earlierRefusal = $this->refusal();
            $this->errors = [];
            yield from $this->round($open, $round === 1 ? INF : $this->deadline);
            if (Clock::now() >= $this->deadline) {
                return;
            }
            Clock::backOff($round, $this->deadline - Clock::now());
        }
    }

    public function fail(Address $address, ConnectionException|RefusedException $error): void
    {
        if ($error instanceof RefusedException) {
            $error = new ConnectionException($error->getMessage(), Socket::REFUSED, $error);
        }

        $address->failed = true;
        $earlier = $this->errors[$address->index] ?? $error;
        unset($this->errors[$address->index]);
        $this->errors[$address->index] = self::rank($earlier) > self::rank($error) ? $earlier : $error;
    }

    /** Returns the last error. It also names a refusal, because the other hosts might refuse too. */
    public function error(): ConnectionException
    {
        $last = $this->errors[array_key_last($this->errors)];
        $refusal = $this->refusal() ?? $this->earlierRefusal;
        return $refusal === null || $last->getCode() === Socket::REFUSED
            ? $last
            : new ConnectionException("{$last->getMessage()}; {$refusal->getMessage()}", $last->getCode(), $last);
    }

    /** Reports whether a certificate was refused on every host, in the last complete round. */
    public function certificatesRefused(): bool
    {
        return $this->certificatesRefused;
    }

    private function round(Closure $open, float $deadline): Generator
    {
        $connectBy = Clock::now() + ($this->url->connectTimeout ?? INF);
        $first = $this->last === null ? 0 : $this->last->index + (int) $this->last->failed;
        $indexes = array_keys($this->hosts);
        $indexes = [...array_slice($indexes, $first), ...array_slice($indexes, 0, $first)];

        $addresses = []; // those of the current host that are still untried
        $slow = []; // those whose hurried attempt has timed out, with their errors
        while ($addresses || $indexes || $slow) {
            if ($this->errors !== [] && Clock::now() >= $deadline) {
                return;
            }
            if (!$addresses && $indexes) {
                $addresses = $this->resolve(array_shift($indexes));
                continue;
            }

            $start = Clock::now();
            $limit = min($this->url->timeout, max(Socket::SHORT_TIMEOUT, $connectBy - $start));
            if (!$addresses && $limit <= Socket::SHORT_TIMEOUT) {
                $this->fail(...array_shift($slow)); // there is no time for a longer attempt
                continue;
            }

            $hasAlternative = count($addresses) > 1 || $indexes || $slow;
            $hurried = $addresses && $hasAlternative && $limit > Socket::SHORT_TIMEOUT;
            $address = array_shift($addresses) ?? array_shift($slow)[0];
            try {
                yield $address => $open($address, $hurried ? Socket::SHORT_TIMEOUT : $limit);
            } catch (RefusedException $error) {
                $this->fail($address, $error);
            } catch (ConnectionException $error) {
                // PHP has no error code for a TLS timeout, and rounds its waits down. A login is never hurried.
                $elapsed = Clock::now() - $start;
                if ($hurried && $elapsed > 0.9 * Socket::SHORT_TIMEOUT && $elapsed < $this->url->timeout) {
                    $slow[] = [$address, $error];
                } else {
                    $this->fail($address, $error);
                }
            }
        }

        $other = static fn (ConnectionException $error): bool => $error->getCode() !== Socket::BAD_CERTIFICATE;
        $this->certificatesRefused = array_filter($this->errors, $other) === [];
        $this->throwIfLockedOut();
    }

    private function throwIfLockedOut(): void
    {
        $locksOut = static fn (ConnectionException $error): bool
            => in_array($error->getCode(), [Socket::REFUSED, Socket::BAD_CERTIFICATE], true);
        $refusal = $this->refusal();
        if ($refusal !== null && count(array_filter($this->errors, $locksOut)) === count($this->hosts)) {
            $this->refusals?->forget();
            throw $refusal;
        }
    }

    /** Prefers a refused login, because that host could serve. */
    private function refusal(): ?RefusedException
    {
        $other = null;
        foreach ($this->errors as $error) {
            $cause = $error->getPrevious();
            if ($cause instanceof AuthenticationException) {
                return $cause;
            }
            $other ??= $cause instanceof RefusedException ? $cause : null;
        }
        return $other;
    }

    /** @return list<Address> */
    private function resolve(int $index): array
    {
        $addresses = Address::resolve($index, $this->hosts[$index]);
        if ($addresses === []) {
            $this->errors[$index] = new ConnectionException("{$this->hosts[$index]}: cannot resolve the host name");
        }
        $last = array_filter($addresses, fn (Address $address): bool => $address->target === $this->last?->target);
        $others = array_diff_key($addresses, $last);
        return $this->last?->failed ? [...$others, ...$last] : [...$last, ...$others];
    }

    /** An address where nothing listens says nothing about the host, and one that refused nothing may serve later. */
    private static function rank(ConnectionException $error): int
    {
        return [Socket::UNREACHABLE => 0, Socket::BAD_CERTIFICATE => 1, Socket::REFUSED => 1][$error->getCode()] ?? 2;
    }
}
