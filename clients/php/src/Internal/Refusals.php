<?php

declare(strict_types=1);

namespace Qserver\Internal;

use Closure;
use Qserver\Exception\AuthenticationException;

/**
 * Remembers which servers have refused the login.
 *
 * @internal
 */
final class Refusals
{
    /**
     * The seconds for which a server that has refused the login gets no other. A wrong login takes a second, and many
     * of them make the server throttle this machine's logins.
     */
    private const MEMORY = 10;

    /** @var array<string, array{string, float}> by target: the error's message, and when to ask again */
    private array $byServer = [];

    /**
     * Returns the result of $logIn, or throws the server's recent refusal again.
     *
     * @template T
     * @param Closure(): T $logIn
     * @return T
     */
    public function guard(Address $address, Closure $logIn): mixed
    {
        [$message, $askAt] = $this->byServer[$address->target] ?? ['', -INF];
        if (Clock::now() < $askAt) {
            throw new AuthenticationException($message);
        }

        try {
            return $logIn();
        } catch (AuthenticationException $error) {
            $this->byServer[$address->target] = [$error->getMessage(), Clock::now() + self::MEMORY];
            throw $error;
        }
    }

    /** Makes the next call ask every server again. */
    public function forget(): void
    {
        $this->byServer = [];
    }
}
