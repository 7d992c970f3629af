<?php

declare(strict_types=1);

namespace Qserver\Internal;

use InvalidArgumentException;
use Qserver\Exception\ConnectionException;
use Qserver\Exception\PermissionException;
use Qserver\Exception\RefusedException;
use Qserver\Url;

/**
 * Queries that only tools need, on a separate connection.
 *
 * @internal
 */
final class Overview
{
    private readonly Session $session;

    public function __construct(private readonly Url $url)
    {
        $this->session = new Session($url);
    }

    /**
     * A follower answers stats from its own data, which lacks the newest queues, until a command on the connection has
     * needed the leader. So this first counts $anyQueue, which has that effect even if the leader refuses it.
     *
     * @return list<string> the queues within the URL's prefix on which the user has the count permission
     */
    public function queueNames(string $anyQueue): array
    {
        try {
            $reachLeader = new Command('me', $this->url->storedName($anyQueue));
        } catch (InvalidArgumentException) { // an application may never use its default queue
            $reachLeader = new Command('me', $this->url->storedName('default'));
        }

        $replies = [];
        $this->session->pipeline([$reachLeader, new Command('stats', 'queues')], $replies);

        $stored = explode("\n", $replies[1]->expect('stats queues', 'END')->value, -1);
        $names = array_map($this->url->unprefixed(...), $stored);
        // Other clients can create names that this package cannot address.
        return array_values(preg_grep('~^[^\x00-\x20\x7f/]+$~D', array_filter($names, is_string(...))) ?: []);
    }

    /** Compares the ID that a server shares with its replicas. A server that reports none passes. */
    public function mayHaveHistory(string $history): bool
    {
        $stats = new Command('stats', '');
        $fits = static fn (Reply $reply): bool
            => in_array(trim($reply->expect('stats', 'END')->value), ['', $history], true);
        if ($fits($this->session->call($stats))) {
            return true;
        }

        // A new slave has its own until it has copied the master's, so ask every server.
        $rounds = new Rounds($this->url, $this->url->hosts, deadline: 0);
        $open = fn (Address $address, float $limit): Connection => Connection::open($this->url, $address, $limit);
        foreach ($rounds->reach($open) as $address => $connection) {
            try {
                $connection->logIn();
                if ($fits($connection->call($stats))) {
                    return true;
                }
            } catch (ConnectionException | RefusedException $error) {
                $rounds->fail($address, $error);
            }
        }
        return false;
    }

    /** Returns the age of the next ready message in seconds, or null if there is none or it is not visible. */
    public function ageOfNext(string $queue): ?int
    {
        $reply = $this->session->call(new Command('mg', $this->url->storedName($queue), flags: 'l'));
        try {
            return $reply->expect($queue, 'HD', 'EN')->code === 'HD' ? (int) $reply->number('l') : null;
        } catch (PermissionException) {
            return null;
        }
    }
}
