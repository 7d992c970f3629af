<?php

declare(strict_types=1);

namespace Qserver\Internal;

use Generator;
use InvalidArgumentException;
use Qserver\Exception\BulkException;
use Qserver\Exception\OutcomeUnknownException;
use Qserver\Exception\QserverException;
use Qserver\Message;
use Qserver\Url;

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
     * @return list<int|false|null> false for a unique message whose key is taken
     */
    public static function run(Url $url, Session $session, iterable $messages, bool $unique = false): array
    {
        $results = [];
        try {
            foreach (self::chunks($url, $messages, $unique) as $chunk) {
                $replies = [];
                $errors = [];
                try {
                    $session->pipeline($chunk, $replies);
                } finally {
                    foreach ($replies as $index => $reply) {
                        match ($reply->code) {
                            'HD' => $results[$index] = $reply->messageId(),
                            'EX' => $results[$index] = false,
                            default => $errors[] = $reply->error((string) $url->unprefixed($chunk[$index]->queue)),
                        };
                    }
                }

                if ($errors !== []) { // a refusal would also deny that the unknown ones are stored
                    $isUnknown = static fn (QserverException $error): bool => $error instanceof OutcomeUnknownException;
                    throw current(array_filter($errors, $isUnknown)) ?: $errors[0];
                }
            }
        } catch (QserverException | InvalidArgumentException $error) {
            throw new BulkException(array_filter($results, static fn (mixed $id): bool => $id !== false), $error);
        }

        return array_values($results);
    }

    /**
     * @param iterable<Message> $messages
     * @return Generator<array<int, Command>> commands by position in the input
     */
    private static function chunks(Url $url, iterable $messages, bool $unique): Generator
    {
        $chunk = [];
        $bytes = 0;
        $index = 0;
        $bulk = Command::randomId();
        foreach ($messages as $message) {
            $chunk[$index] = Command::enqueue($url, $message, $unique, $bulk, $index);
            $index++;
            $bytes += strlen($message->body);
            if (count($chunk) === self::CHUNK_MESSAGES || $bytes >= self::CHUNK_BYTES) {
                yield $chunk;
                $chunk = [];
                $bytes = 0;
            }
        }
        if ($chunk !== []) {
            yield $chunk;
        }
    }
}
