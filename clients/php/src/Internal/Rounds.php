<?php

declare(strict_types=1);

namespace Qserver\Internal;

use Closure;
use Generator;
use Qserver\Exception\ConnectionException;
use Qserver\Url;

/**
 * One call's attempts to reach a server, until the retry time is over and every server was tried.
 *
 * A powered-off host sends no refusal, so a server gets only a short time while another remains in the round. One that
 * misses it may just be slow: it moves to the end of the round, and gets the full timeout there.
 *
 * @internal
 */
final class Rounds
{
    /** @var array<int, ConnectionException> each host's most informative error in this round; the latest is last */
    private array $errors = [];
    private bool $certificatesRefused = false;

    /**
     * @param non-empty-list<string> $hosts
     * @param ?Address $last the server that was last used
     * @param ?Address $leader starts the first round, before any lookup
     */
    public function __construct(
        private readonly Url $url,
        private readonly array $hosts,
        private readonly float $deadline,
        private readonly ?Address $last = null,
        private readonly ?Address $leader = null,
    ) {
    }

    /**
     * Yields the result of $open for each server that responds. Call fail() if that server then cannot serve.
     *
     * @template T
     * @param Closure(Address, float): T $open gets a first response, with a limit in seconds for each step
     * @return Generator<Address, T>
     */
    public function reach(Closure $open): Generator
    {
        for ($round = 1;; $round++) {
            $this->errors = [];
            yield from $round === 1 ? $this->round($open, INF, $this->leader) : $this->round($open, $this->deadline);
            if (Clock::now() >= $this->deadline) {
                return;
            }
            Clock::backOff($round, $this->deadline - Clock::now());
        }
    }

    public function fail(Address $address, ConnectionException $error): void
    {
        $address->failed = true;
        $earlier = $this->errors[$address->index] ?? $error;
        unset($this->errors[$address->index]);
        $this->errors[$address->index] = self::rank($earlier) > self::rank($error) ? $earlier : $error;
    }

    public function error(): ConnectionException
    {
        return $this->errors[array_key_last($this->errors)];
    }

    /** Reports whether a certificate was refused on every host, in the last complete round. */
    public function certificatesRefused(): bool
    {
        return $this->certificatesRefused;
    }

    private function round(Closure $open, float $deadline, ?Address $leader = null): Generator
    {
        $connectBy = Clock::now() + ($this->url->connectTimeout ?? INF);
        $first = $this->last === null ? 0 : $this->last->index + (int) $this->last->failed;
        $indexes = array_keys($this->hosts);
        $indexes = [...array_slice($indexes, $first), ...array_slice($indexes, 0, $first)];

        $isUntried = static fn (Address $address): bool => $address->target !== $leader?->target;
        $addresses = $leader === null ? [] : [$leader]; // those of the current host that are still untried
        $slow = []; // those whose hurried attempt has timed out, with their errors
        while ($addresses || $indexes || $slow) {
            if ($this->errors !== [] && Clock::now() >= $deadline) {
                return;
            }
            if (!$addresses && $indexes) {
                $addresses = array_filter($this->resolve(array_shift($indexes)), $isUntried);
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
            } catch (ConnectionException $error) {
                // PHP has no error code for a TLS timeout, and rounds its waits down.
                if ($hurried && Clock::now() - $start > 0.9 * Socket::SHORT_TIMEOUT) {
                    $slow[] = [$address, $error];
                } else {
                    $this->fail($address, $error);
                }
            }
        }

        $other = static fn (ConnectionException $error): bool => $error->getCode() !== Socket::BAD_CERTIFICATE;
        $this->certificatesRefused = array_filter($this->errors, $other) === [];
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

    /** An address where nothing listens says nothing about the host, and one that got past TLS may serve later. */
    private static function rank(ConnectionException $error): int
    {
        return [Socket::UNREACHABLE => 0, Socket::BAD_CERTIFICATE => 1][$error->getCode()] ?? 2;
    }
}
