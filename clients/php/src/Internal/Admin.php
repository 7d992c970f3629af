<?php

declare(strict_types=1);

namespace Qserver\Internal;

use Generator;
use Qserver\Client;
use Qserver\Exception\ConnectionException;
use Qserver\Exception\RefusedException;
use Qserver\Url;

/**
 * Reads and changes messages without reserving them, which only the HTTP API can. Queue names have no prefix.
 *
 * @internal
 */
final class Admin
{
    /** The server also ends a page at about 1 MiB of bodies. */
    private const PAGE = 1000;

    private readonly Http $http;
    private ?Client $client = null;

    /** See Http for the arguments. Nothing is checked or opened until the first call. */
    public function __construct(private readonly Url $url, ?string $addresses = null, ?string $ca = null)
    {
        $this->http = new Http($url, $addresses, $ca);
    }

    /**
     * Reads a page at a time. It is no snapshot: a message that changes meanwhile may be missed, or appear twice.
     *
     * @param string $state "ready", "delayed", "reserved" or "dead"
     * @return Generator<int, ListedMessage>
     */
    public function messages(string $queue, string $state): Generator
    {
        $read = fn (string $query): ?array => $this->json('GET', $this->path($queue, "messages?$query"));
        $query = "state=$state&limit=" . self::PAGE;
        $page = $read($query);
        if ($page === null && $this->count($queue, $state) > 0) { // the queue may be new, so look once more
            $page = $read($query);
            if ($page === null && $this->count($queue, $state) !== 0) {
                throw new RefusedException(
                    "$queue has messages, but the HTTP port does not know it, so it belongs to another server: "
                    . 'check QSERVER_ADMIN',
                );
            }
        }

        while ($page !== null) {
            foreach ($page['messages'] as $row) {
                if ($message = $this->whole($queue, $row)) {
                    yield $message;
                }
            }
            $query = parse_url($page['next'] ?? '', PHP_URL_QUERY); // its path may lack that of a reverse proxy
            $page = $query ? $read($query) : null;
        }
    }

    /** Returns the message in whatever state, or null if it is gone. */
    public function message(string $queue, int $id): ?ListedMessage
    {
        $row = $this->json('GET', $this->path($queue, "messages/$id"));
        return $row === null ? null : $this->whole($queue, $row);
    }

    /**
     * Runs an action such as ['do' => 'delete', 'state' => 'ready', 'ids' => [7]] to its end.
     *
     * @param array<string, mixed> $action
     * @return int the number of messages that it changed
     */
    public function act(string $queue, array $action): int
    {
        $status = $this->json('POST', $this->path($queue, 'actions'), $action);
        for ($polls = 0; $status !== null && !$status['ended']; $polls++) {
            if ($polls !== 0) {
                Clock::backOff($polls - 1);
            }
            $status = $this->json('GET', "actions/{$status['id']}");
        }
        return isset($status['error'])
            ? throw new RefusedException("$queue: {$status['error']}")
            : $status['done'] ?? 0;
    }

    /** Asks the memcached port, for the servers that Http cannot tell apart. */
    private function count(string $queue, string $state): int
    {
        return ($this->client ??= new Client($this->url))->counts($queue)->$state;
    }

    /**
     * Completes a body of which the row has only the first 64 KiB. Returns null if the message has gone meanwhile.
     *
     * @param array<string, mixed> $row
     */
    private function whole(string $queue, array $row): ?ListedMessage
    {
        $body = base64_decode($row['body_base64']);
        $group = $row['group'] ?? null;
        if (strlen($body) < $row['size']) {
            $query = http_build_query(['group' => $group]);
            $body = $this->http->request('GET', $this->path($queue, "messages/{$row['id']}/body?$query"));
            if ($body !== null && strlen($body) !== $row['size']) { // a proxy's response may have no length
                throw new ConnectionException("$queue: connection closed in the body of message {$row['id']}");
            }
        }
        $error = $row['error'] ?? null;
        return $body === null
            ? null
            : new ListedMessage($queue, $row['id'], $row['state'], $body, $row['deliveries'], $error, $group);
    }

    /**
     * @param ?array<string, mixed> $body
     * @return ?array<string, mixed>
     */
    private function json(string $method, string $path, ?array $body = null): ?array
    {
        $text = $this->http->request($method, $path, $body);
        $json = json_decode($text ?? 'null', true);
        return $text === null || is_array($json)
            ? $json
            : throw new RefusedException("expected JSON from qserver's HTTP port; check QSERVER_ADMIN");
    }

    private function path(string $queue, string $rest): string
    {
        return 'queues/' . strtr(rawurlencode($this->url->listedName($queue)), ['.' => '%2E']) . "/$rest";
    }
}
