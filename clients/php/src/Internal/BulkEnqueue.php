<?php

declare(strict_types=1);

namespace Qserver\Internal;

use Generator;
use InvalidArgumentException;
use Qserver\Exception\BulkException;
use Qserver\Exception\QserverException;
use Qserver\Message;

/**
 * Enqueues messages in pipelined chunks.
 *
 * @internal
 */
final class BulkEnqueue
{
    // A chunk's replies must fit in the socket's buffers, since they are read only after it has been written.
    private const CHUNK_MESSAGES = 256;
    private const CHUNK_BYTES = 1 << 20;

    /**
     * @param iterable<Message> $messages
     * @return list<?int>
     */
    public static function run(Session $session, iterable $messages): array
    {
        $stored = [];
        try {
            foreach (self::chunks($messages) as $chunk) {
                $replies = [];
                try {
                    $session->pipeline($chunk, $replies);
                } finally {
                    $confirmed = array_filter($replies, static fn (Reply $reply): bool => $reply->code === 'HD');
                    $stored += array_map(static fn (Reply $reply): ?int => $reply->messageId(), $confirmed);
                }
                foreach ($replies as $index => $reply) {
                    $reply->expect($chunk[$index]->queue, 'HD');
                }
            }
        } catch (QserverException | InvalidArgumentException $error) {
            throw new BulkException($stored, $error);
        }
        return array_values($stored);
    }

    /**
     * @param iterable<Message> $messages
     * @return Generator<array<int, Command>> commands by position in the input
     */
    private static function chunks(iterable $messages): Generator
    {
        [$chunk, $bytes, $index] = [[], 0, 0];
        foreach ($messages as $message) {
            $chunk[$index++] = Command::enqueue($message);
            $bytes += strlen($message->body);
            if (count($chunk) === self::CHUNK_MESSAGES || $bytes >= self::CHUNK_BYTES) {
                yield $chunk;
                [$chunk, $bytes] = [[], 0];
            }
        }
        if ($chunk !== []) {
            yield $chunk;
        }
    }
}
