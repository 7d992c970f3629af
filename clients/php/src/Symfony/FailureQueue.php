<?php

declare(strict_types=1);

namespace Qserver\Symfony;

use Generator;
use Qserver\Client;
use Qserver\Consumer;
use Qserver\Exception\PermissionException;
use Qserver\Internal\Admin;
use Qserver\Internal\Clock;
use Qserver\Internal\ListedMessage;
use Qserver\Internal\Process;
use Qserver\Job;
use Symfony\Component\Messenger\Exception\TransportException;

/**
 * The messages of a failure transport.
 *
 * The server reserves only the head of a queue, so a message that is wanted by ID first moves to a second queue. The
 * move is atomic and keeps the ID. An interrupted command leaves the message there, so both queues count as one here.
 * A user without permissions on the second queue can do everything but retry by ID.
 *
 * @internal
 */
final class FailureQueue
{
    private const SUFFIX = '.retry-by-id';
    /** A longer name might not fit into a key together with the suffix and the URL's prefix. */
    private const LONGEST_NAME = 130;
    private const CLAIM_ROUNDS = 12;
    private const CLAIM_PAUSE = 0.25;

    public readonly string $second;
    private bool $mayTakeSecond = true;

    public function __construct(
        private readonly Client $client,
        private readonly Consumer $consumer,
        private readonly Admin $admin,
        public readonly string $name,
        private readonly int $lease,
    ) {
        $this->second = (strlen($name) > self::LONGEST_NAME ? md5($name) : $name) . self::SUFFIX;
    }

    /** Counts the ready messages. */
    public function count(): int
    {
        $count = $this->client->counts($this->name)->ready;
        try {
            return $count + $this->client->counts($this->second)->ready;
        } catch (PermissionException) {
            return $count;
        }
    }

    public function reserve(float $wait, bool $secondFirst = false): ?Job
    {
        if ($this->mayTakeSecond) {
            try {
                $queues = $secondFirst ? [$this->second, $this->name] : [$this->name, $this->second];
                return $this->consumer->reserve($queues, $wait);
            } catch (PermissionException) {
                $this->mayTakeSecond = false;
            }
        }
        return $this->consumer->reserve($this->name, $wait);
    }

    /** @return Generator<ListedMessage> the ready messages */
    public function messages(): Generator
    {
        try {
            yield from $this->admin->messages($this->second, 'ready');
        } catch (PermissionException) {
            // The error for the first queue follows, if there is one.
        }
        yield from $this->admin->messages($this->name, 'ready');
    }

    /** Returns a message in any state. */
    public function find(int $id): ?ListedMessage
    {
        $message = $this->admin->message($this->name, $id);
        try {
            return $message ?? $this->admin->message($this->second, $id);
        } catch (PermissionException) {
            return null;
        }
    }

    /** Reserves one message, or returns null if it is gone. Other commands may be using the second queue too. */
    public function claim(int $id): ?Job
    {
        for ($round = 0;; $round++) {
            $job = $this->consumer->reserve($this->second); // before the move, which a missing permission must prevent
            if ($job?->id === $id) {
                return $job;
            }
            if ($job !== null) { // it is in the way; if another command still wants it, that one moves it again
                $this->consumer->requeue($job);
                $this->redrive($this->second, $this->name, ['state' => 'ready']);
                Clock::backOff($round, self::CLAIM_PAUSE);
            }

            $message = $this->find($id);
            if ($message === null) {
                return null;
            }
            if ($round === self::CLAIM_ROUNDS) {
                throw new TransportException($message->state === 'reserved'
                    ? "Message $id was not retried: another command or a worker has reserved it."
                    : "Message $id was not retried: check that $this->second is neither paused nor at a limit.");
            }

            $wasMoved = $message->queue === $this->second && $message->state === 'ready';
            if ($wasMoved || $message->state === 'reserved') {
                Clock::backOff($round, self::CLAIM_PAUSE);
            } else {
                $this->redrive($message->queue, $this->second, ['state' => $message->state, 'ids' => [$id]]);
            }
        }
    }

    /** Throws if the job's lease has expired, as in a suspended command. Without a helper process, it has none. */
    public function checkLease(Job $job): void
    {
        if (Process::canFork() && !$this->client->extend($job, $this->lease)) {
            $this->consumer->forget($job);
            throw new TransportException(
                "Message $job->id is no longer reserved for this command, and may have run elsewhere: start again.",
            );
        }
    }

    /** Deletes a message, also if it has changed its state since it was found. */
    public function remove(ListedMessage $message): void
    {
        $remove = fn (?ListedMessage $it): bool => $it !== null
            && $it->state !== 'reserved'
            && $this->removeMany($it->queue, $it->state, [$it->id]) === 1;
        if (!$remove($message) && !$remove($this->find($message->id))) {
            throw new TransportException(
                "Message $message->id was not removed: another command or a worker has taken it.",
            );
        }
    }

    /**
     * @param non-empty-list<int> $ids
     * @return int how many of them were still in that queue and state
     */
    public function removeMany(string $queue, string $state, array $ids): int
    {
        $action = ['do' => 'delete', 'state' => $state, 'ids' => $ids, 'reason' => 'messenger:failed:remove'];
        return $this->admin->act($queue, $action);
    }

    /** @param array<string, mixed> $selection */
    private function redrive(string $from, string $to, array $selection): void
    {
        $target = ['to_escaped' => rawurlencode($this->client->url->listedName($to))];
        $this->admin->act($from, ['do' => 'redrive', 'reason' => 'messenger:failed:retry'] + $target + $selection);
    }
}
