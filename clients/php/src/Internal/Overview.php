<?php

declare(strict_types=1);

namespace Qserver\Internal;

use Qserver\Exception\PermissionException;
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

    /** @return list<string> the queues within the URL's prefix on which the user has the count permission */
    public function queueNames(): array
    {
        $reply = $this->session->call(new Command('stats', 'queues'))->expect('stats queues', 'END');
        $stored = explode("\n", $reply->value, -1);
        $names = array_map($this->url->unprefixed(...), $stored);
        // Other clients can create names that this package cannot address.
        return array_values(preg_grep('~^[^\x00-\x20\x7f/]+$~D', array_filter($names, is_string(...))) ?: []);
    }

    /** Compares the ID that a server shares with its replicas. Older releases report none. */
    public function mayHaveHistory(string $history): bool
    {
        for ($left = count($this->url->hosts); $left > 0; $left--) {
            $reported = trim($this->session->call(new Command('stats', ''))->expect('stats', 'END')->value);
            if ($reported === '' || $reported === $history) {
                return true;
            }
            $this->session->skipHost(); // a new slave has its own until it has copied the master's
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
