<?php

declare(strict_types=1);

namespace Qserver\Symfony;

use Generator;
use Qserver\Internal\ListedMessage;
use Symfony\Component\Messenger\Envelope;
use Symfony\Component\Messenger\Exception\LogicException;
use Symfony\Component\Messenger\Exception\TransportException;
use Symfony\Component\Messenger\Stamp\ErrorDetailsStamp;
use Symfony\Component\Messenger\Stamp\MessageDecodingFailedStamp;
use Symfony\Component\Messenger\Stamp\TransportMessageIdStamp;
use Symfony\Component\Messenger\Transport\Receiver\ListableReceiverInterface;
use Symfony\Component\Messenger\Transport\Receiver\MessageCountAwareInterface;
use Throwable;

/**
 * A failure transport as messenger:failed:show and remove see it. It reserves nothing.
 *
 * @internal
 */
final class ListingReceiver implements ListableReceiverInterface, MessageCountAwareInterface
{
    /** A request costs a commit and an audit entry, so the messages of a listing are removed in batches. */
    private const BATCH = 1000;
    private const PROGRESS_STEP = 10_000;

    private bool $listing = false;
    /** @var array<non-empty-list<int>> the IDs to remove, by queue */
    private array $rejected = [];
    private int $missed = 0;

    public function __construct(private readonly FailureQueue $queue, private readonly Codec $codec)
    {
    }

    /** @return Generator<int, Envelope> no more than were waiting at the start, so that it ends while others arrive */
    public function all(?int $limit = null): Generator
    {
        $read = 0;
        $total = min($limit ?? PHP_INT_MAX, $this->queue->count());
        $this->listing = true;
        $this->missed = 0;

        try {
            foreach ($this->queue->messages() as $message) {
                if (++$read > $total) {
                    break;
                }
                if ($read % self::PROGRESS_STEP === 0 && defined('STDERR') && stream_isatty(STDERR)) {
                    fwrite(STDERR, "Read $read of $total messages.\n"); // the commands print nothing until the end
                }
                yield $this->envelope($message);
            }
            $this->removeRejected();
        } finally {
            $this->listing = false;
            $this->rejected = [];
        }

        if ($this->missed > 0) {
            throw new TransportException(
                "Another command or a worker has taken $this->missed of the messages. The others were removed.",
            );
        }
    }

    public function find(mixed $id): ?Envelope
    {
        $id = filter_var($id, FILTER_VALIDATE_INT, ['options' => ['min_range' => 1]]);
        $message = $id === false ? null : $this->queue->find($id);
        return $message === null ? null : $this->envelope($message);
    }

    public function reject(Envelope $envelope): void
    {
        $message = $envelope->last(ListedStamp::class)?->message
            ?? throw new LogicException('expected a listed message');
        if (!$this->listing) {
            $this->queue->remove($message);
            return;
        }
        $this->rejected[$message->queue][] = $message->id;
        if (count($this->rejected[$message->queue]) === self::BATCH) {
            $this->removeRejected();
        }
    }

    public function ack(Envelope $envelope): void
    {
        $this->reject($envelope);
    }

    public function get(int $fetchSize = 1): iterable
    {
        throw new LogicException('expected all() or find(): this receiver reserves nothing');
    }

    public function getMessageCount(): int
    {
        return $this->queue->count();
    }

    private function removeRejected(): void
    {
        foreach ($this->rejected as $queue => $ids) {
            $this->missed += count($ids) - $this->queue->removeMany((string) $queue, 'ready', $ids);
        }
        $this->rejected = [];
    }

    private function envelope(ListedMessage $message): Envelope
    {
        try {
            $envelope = $this->codec->decode($message->body);
        } catch (Throwable $error) {
            $envelope = new Envelope(new UndecodableMessage($error->getMessage(), $message->body), [
                new MessageDecodingFailedStamp(),
                new ErrorDetailsStamp($error::class, $error->getCode(), $error->getMessage()),
            ]);
        }
        return $envelope->with(new ListedStamp($message), new TransportMessageIdStamp($message->id));
    }
}
