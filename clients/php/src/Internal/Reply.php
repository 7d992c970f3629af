<?php

declare(strict_types=1);

namespace Qserver\Internal;

use Qserver\Exception;

/**
 * A response line, and the value that follows "VA".
 *
 * @internal
 */
final class Reply
{
    use HidesContent;

    public readonly string $code;
    /** Whether this answers the resend of a job that an earlier attempt may have stored. */
    public bool $mayBeStored = false;

    public function __construct(public readonly string $line, public readonly string $value = '')
    {
        $this->code = explode(' ', $line, 2)[0];
    }

    /** Returns the digits after a prefix such as "c" or "ready=", or "0" if there are none. */
    public function number(string $prefix): string
    {
        return preg_match("/.* $prefix(\\d+)/", $this->line, $match) ? $match[1] : '0';
    }

    /** Returns the ID that an enqueue assigned, or null for a duplicate. */
    public function messageId(): ?int
    {
        return (int) substr((string) strstr($this->line, ' c'), 2) ?: null;
    }

    /** Reports whether the server cannot serve now, so that a later attempt or another host may succeed. */
    public function isUnavailable(): bool
    {
        return $this->code === 'SERVER_ERROR' && !preg_match('/too large|out of memory/', $this->line);
    }

    /** Throws unless the reply has one of these codes. */
    public function expect(string $subject, string ...$codes): self
    {
        return in_array($this->code, $codes, true) ? $this : throw $this->error($subject);
    }

    public function error(string $subject): Exception\RefusedException|Exception\OutcomeUnknownException
    {
        $refusal = $this->refusal($subject);
        // A finished or canceled batch would also refuse a first try that arrives late, and would accept a duplicate.
        $isFinal = $refusal instanceof Exception\BatchNotFoundException
            || $refusal instanceof Exception\BatchAbortedException;
        return $this->mayBeStored && !$isFinal ? Exception\OutcomeUnknownException::after($refusal) : $refusal;
    }

    private function refusal(string $subject): Exception\RefusedException
    {
        $message = "$subject: $this->line";
        return match (true) {
            $this->code === 'NS' => new Exception\NotStoredException("$subject: the queue is full or paused"),
            str_contains($this->line, 'ERROR no such batch') => new Exception\BatchNotFoundException($message),
            str_contains($this->line, 'ERROR batch aborted') => new Exception\BatchAbortedException($message),
            str_contains($this->line, 'too large') => new Exception\TooLargeException($message),
            $this->line === 'ERROR' => new Exception\RefusedException(
                "$subject: the server is not qserver; a cache such as memcached would lose the jobs",
            ),
            str_starts_with($this->line, 'HTTP/') => new Exception\RefusedException(
                "$message; is this qserver's memcached port?",
            ),
            str_contains($this->line, 'flush_all not allowed') => new Exception\PermissionException(
                "$subject: a purge requires -allow-flush-all or, on a server with users, the maintain permission",
            ),
            str_contains($this->line, 'ERROR batch canceled in part'),
            str_contains($this->line, 'lacks the right'),
            str_contains($this->line, 'not allowed') => new Exception\PermissionException($message),
            str_contains($this->line, 'authenticat') => new Exception\AuthenticationException(
                "$subject: authentication failed; check the user and password",
            ),
            default => new Exception\RefusedException($message),
        };
    }
}
