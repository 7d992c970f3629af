<?php

declare(strict_types=1);

namespace Qserver\Symfony;

use Qserver\Internal\Clock;
use Qserver\Job;
use Symfony\Component\Messenger\Envelope;
use Symfony\Component\Messenger\Exception\TransportException;
use Symfony\Component\Messenger\Stamp\DelayStamp;
use Symfony\Component\Messenger\Stamp\RedeliveryStamp;
use Symfony\Component\Messenger\Transport\Receiver\ListableReceiverInterface;
use Symfony\Component\Messenger\Transport\Receiver\MessageCountAwareInterface;

/**
 * A failure transport as messenger:failed:retry sees it.
 *
 * That command stops after one message unless its receiver is listable. It runs whatever all() and find() return, so
 * these reserve the message: otherwise two commands, or a command and a worker, could both run it.
 *
 * @internal
 */
final class RetryReceiver implements ListableReceiverInterface, MessageCountAwareInterface
{
    private const ATTEMPTS = 7;
    private const NAMED_IDS = 20;

    /** @var list<int> the IDs of the messages that get() could not decode */
    private array $buried = [];
    /** The new ID of the first message that failed again. */
    private ?int $firstCopy = null;
    /** @var array<int, true> by the new IDs of the messages that this command has skipped */
    private array $skipped = [];
    private ?DeliveryStamp $offered = null;

    public function __construct(
        private readonly Transport $transport,
        private readonly ListingReceiver $listing,
        private readonly FailureQueue $queue,
    ) {
    }

    /** A run starts with a limit of 1, and may raise it after a skip. Shell completion and filters only list. */
    public function all(?int $limit = null): iterable
    {
        return $limit === 1 || $this->offered !== null ? $this->get() : $this->listing->all($limit);
    }

    /** @return list<Envelope> empty only if every message was offered, because the command then reports success */
    public function get(int $fetchSize = 1): array
    {
        if ($this->offered?->skipped) {
            $this->skipped[(int) $this->offered->copyId] = true;
        } else {
            $this->firstCopy ??= $this->offered?->copyId;
        }

        for ($attempt = 1;; $attempt++) {
            $envelope = $this->next($onlyRepeats);
            if ($envelope !== null) {
                $this->offered = $envelope->last(DeliveryStamp::class);
                return [$this->offer($envelope)];
            }

            $left = $onlyRepeats ? 0 : $this->getMessageCount();
            if ($left === 0) {
                $error = $this->buried === [] ? null : $this->undecodable();
                $this->buried = $this->skipped = []; // the process may run the command again
                $this->firstCopy = $this->offered = null;
                return $error === null ? [] : throw $error;
            }
            if ($attempt === self::ATTEMPTS) {
                throw new TransportException(
                    "{$this->queue->name} delivers none of its $left messages: "
                    . 'check that it is neither paused nor at a limit.',
                );
            }
            Clock::backOff($attempt);
        }
    }

    public function find(mixed $id): ?Envelope
    {
        $listed = $this->listing->find($id);
        if ($listed === null) {
            return null;
        }
        if ($listed->getMessage() instanceof UndecodableMessage || Codec::isIncomplete($listed)) {
            throw new TransportException("Message $id cannot be decoded, so it can only be shown or removed.");
        }
        $job = $this->queue->claim((int) $id);
        $envelope = $job === null ? null : $this->transport->receive($job);
        return $envelope === null ? null : $this->offer($envelope);
    }

    public function ack(Envelope $envelope): void
    {
        $this->transport->ack($envelope);
    }

    /** Follows a failure, or the answer "delete" or "skip". */
    public function reject(Envelope $envelope): void
    {
        $delivery = $envelope->last(DeliveryStamp::class);
        if ($delivery === null || $delivery->started) {
            $this->transport->reject($envelope);
            return;
        }
        if (!$delivery->skipped) {
            $this->queue->checkLease($delivery->job);
        } elseif (!$delivery->copied) { // Messenger sends no copy if the original transport is gone
            $this->transport->send($envelope->with(new DelayStamp(0)));
        }
        $delivery->unhandled = true;
        $this->transport->ack($envelope);
    }

    public function getMessageCount(): int
    {
        return $this->transport->getMessageCount();
    }

    /**
     * Reserves the next message that can be decoded, and that this command has not skipped or seen fail again. Such a
     * repeat is last in its group. Groups take turns, and alternate with ungrouped messages, so only repeats are left
     * once two deliveries in a row have both come up before. Those that an earlier command has skipped come last.
     */
    private function next(?bool &$onlyRepeats, bool $takeSkipped = false): ?Envelope
    {
        $seen = [];
        $streak = 0;
        $onlyRepeats = false;
        $sawSkipped = false;
        while (!$onlyRepeats && $job = $this->queue->reserve(0, secondFirst: true)) {
            $envelope = $this->transport->receive($job);
            if ($envelope === null) {
                $this->buried[] = $job->id;
                $seen = [];
            } elseif (!$this->isRepeat($job, $envelope) && ($takeSkipped || !$this->wasSkipped($job, $envelope))) {
                return $envelope;
            } else {
                $envelope->last(DeliveryStamp::class)->consumer->requeue($job);
                $sawSkipped = $sawSkipped || !$this->isRepeat($job, $envelope);
                $streak = isset($seen[$job->id]) ? $streak + 1 : 0;
                $seen[$job->id] = true;
                $onlyRepeats = $streak === 2;
            }
        }

        return $sawSkipped ? $this->next($onlyRepeats, takeSkipped: true) : null;
    }

    /** A message that has left its group without failing again was skipped by an earlier command. */
    private function wasSkipped(Job $job, Envelope $envelope): bool
    {
        $leftGroup = $job->group === null && isset($envelope->last(QserverStamp::class)->group);
        return $leftGroup && RedeliveryStamp::getRetryCountFromEnvelope($envelope) === 0;
    }

    /** Includes the repeats of other commands, or two of them would use up each other's retries. */
    private function isRepeat(Job $job, Envelope $envelope): bool
    {
        return isset($this->skipped[$job->id])
            || ($job->id >= ($this->firstCopy ?? INF) && RedeliveryStamp::getRetryCountFromEnvelope($envelope) > 0);
    }

    private function undecodable(): TransportException
    {
        $count = count($this->buried);
        $ids = implode(', ', array_slice($this->buried, 0, self::NAMED_IDS)) . ($count > self::NAMED_IDS ? ', ..' : '');
        return new TransportException(
            "$count message(s) could not be decoded, and became dead letters: $ids. Restore their classes and retry "
            . "them by ID, or redrive them in qserver's dashboard. Every other message was offered.",
        );
    }

    /** Prepares for the command's question, which may take any time and may be answered with Ctrl-C. */
    private function offer(Envelope $envelope): Envelope
    {
        $delivery = $envelope->last(DeliveryStamp::class);
        $consumer = $delivery->consumer;
        $consumer->cancelTimeout($delivery->job);
        $consumer->onExit(static fn (Job $job, string $reason): bool => $job === $delivery->job && !$delivery->started
            ? $consumer->requeue($job)
            : $consumer->fail($job, $reason));
        $delivery->checkLease = $this->queue->checkLease(...);
        return $envelope;
    }
}
