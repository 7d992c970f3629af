<?php

declare(strict_types=1);

namespace Qserver\Internal;

use InvalidArgumentException;
use Qserver\Message;
use Qserver\Url;

/**
 * A validated command of the meta protocol.
 *
 * @internal
 */
final class Command
{
    use HidesContent;

    public const MAX_KEY = 250;
    private const MAX_LINE = 8190;
    private const MAX_NAME = 128; // bytes of a group name or job key
    private const NAME_PREFIX = 23; // characters that a longer one keeps
    private const MAX_QUEUE_LIST = 8000;
    private const MAX_RELATIVE_TTL = 30 * 86400;

    /** The last name that has passed queueName(). Consecutive commands mostly have the same. */
    private static ?string $validQueue = null;

    public readonly string $line;

    /**
     * @param string $queue its name on the server
     * @param list<string> $options
     */
    public function __construct(
        public readonly string $verb,
        public readonly string $queue,
        private readonly array $options = [],
        string $flags = '',
        #[\SensitiveParameter] public readonly ?string $body = null,
    ) {
        $key = $verb === 'stats' ? $queue : self::queueName($queue);
        // The flag L has room for more options than the key, but cannot hold a comma.
        while (str_contains($list = implode('/', $options), ',')) {
            $key .= '/' . array_shift($options);
        }

        $this->line = "$verb $key"
            . ($body === null ? '' : ' ' . strlen($body))
            . ($flags === '' ? '' : " $flags")
            . ($list === '' ? '' : ' L' . strtr($list, '/', ','));
        if (strlen($key) > self::MAX_KEY || strlen($this->line) > self::MAX_LINE) {
            throw new InvalidArgumentException(
                "$queue: the options are too long; with a comma, they and the queue name must fit in 250 bytes",
            );
        }
    }

    /** Returns the value of an option such as "lease=30", or null if the command lacks it. */
    public function option(string $name): ?string
    {
        foreach ($this->options as $option) {
            if (str_starts_with($option, "$name=")) {
                return substr($option, strlen("$name="));
            }
        }
        return null;
    }

    /**
     * Returns an enqueue that is safe to repeat, because it always has a dedup ID. Among the commands with one bulk ID,
     * the server lets no job of a group or key overtake a refused one.
     *
     * @param int $position among those commands. With the bulk ID it makes a dedup ID, which saves a system call
     * @param list<string> $extra further options
     */
    public static function enqueue(
        Url $url,
        Message $message,
        bool $unique = false,
        ?string $bulk = null,
        int $position = 0,
        array $extra = [],
    ): self {
        if ($unique && $message->key === null) {
            throw new InvalidArgumentException('a unique message has no key: expected a key that identifies its job');
        }

        $options = $extra;
        if (isset($message->group) || isset($message->key) || isset($message->groupLimit)) {
            $options = [...self::groupOptions($message), ...$extra];
        }
        if (isset($message->batch)) {
            [$callbackQueue, $name] = Batches::locate($url, $message->batch);
            $options[] = 'join=' . rawurlencode($callbackQueue) . ':' . rawurlencode($name);
        }
        if ($message->trace !== null) {
            $options[] = 'trace=' . self::word('trace', $message->trace);
        }
        $options[] = 'dedup=' . match (true) {
            $message->dedup !== null => self::word('dedup ID', $message->dedup),
            $bulk !== null => "$bulk-$position",
            default => self::randomId(),
        };
        $delay = self::delay($message);
        if ($delay !== null) {
            $options[] = 'delay=' . self::duration($delay);
        }
        if ($message->priority !== null) {
            $options[] = "pri=$message->priority";
        }

        $flags = match (true) {
            $message->ttl === null => 'c',
            $message->ttl < 0 => throw new InvalidArgumentException('the TTL must not be negative'),
            $message->ttl > 0 && $message->ttl <= ($delay ?? 0)
                => throw new InvalidArgumentException('the TTL must exceed the delay, because it starts at enqueue'),
            $message->ttl > self::MAX_RELATIVE_TTL => 'c T' . (time() + $message->ttl), // read as a Unix time
            default => "c T$message->ttl",
        };
        if ($bulk !== null && ($message->group ?? $message->key) !== null) {
            $flags .= " Pbulk=$bulk";
        }

        $queue = $url->storedName($message->queue);
        return new self('ms', $queue, $options, $unique ? "$flags ME" : $flags, $message->body);
    }

    public static function randomId(): string
    {
        return bin2hex(random_bytes(12));
    }

    private static function delay(Message $message): ?float
    {
        if (!isset($message->at)) {
            return $message->delay;
        }
        if ($message->delay !== null) {
            throw new InvalidArgumentException('a message has both at and delay: expected one of them');
        }
        return max(0, (float) $message->at->format('U.u') - microtime(true));
    }

    /** @return list<string> */
    private static function groupOptions(Message $message): array
    {
        $options = $message->group === null ? [] : [self::nameOption('group', $message->group)];
        if ($message->key !== null) {
            $options[] = self::nameOption('key', $message->key);
        }
        if ($message->groupLimit !== null) {
            if (!preg_match('/^([1-9]\d*|ordered|none)$/D', (string) $message->groupLimit)) {
                throw new InvalidArgumentException('groupLimit: expected a positive integer, "ordered" or "none"');
            }
            $options[] = "group_limit=$message->groupLimit";
        }
        return $options;
    }

    /** Percent-encodes a group name or job key, and shortens a long one. All packages agree on the result. */
    public static function nameOption(string $option, string|int $name): string
    {
        $text = (string) $name;
        if (!preg_match('/^.{1,' . self::NAME_PREFIX . '}/su', $text, $prefix)) {
            throw new InvalidArgumentException("$option: expected UTF-8 text of at least one character");
        }
        if (strlen($text) > self::MAX_NAME) {
            $text = "$prefix[0]~" . substr(hash('sha256', $text), 0, 32);
        }
        return "$option=" . rawurlencode($text);
    }

    /**
     * Splits a list of queues into parts that each fit a reserve command. There is always at least one.
     *
     * @param list<string> $queues
     * @return non-empty-list<list<string>>
     */
    public static function groupQueues(Url $url, array $queues): array
    {
        $groups = [];
        $group = [];
        $bytes = 0;
        foreach ($queues as $queue) {
            $size = strlen(',or=' . $url->storedName($queue));
            if (($bytes += $size) > self::MAX_QUEUE_LIST) {
                $groups[] = $group;
                $group = [];
                $bytes = $size;
            }
            $group[] = $queue;
        }
        return [...$groups, $group];
    }

    public static function queueName(string $name): string
    {
        if ($name === self::$validQueue) {
            return $name;
        }
        if (strlen($name) > self::MAX_KEY) {
            throw new InvalidArgumentException('invalid queue name: longer than ' . self::MAX_KEY . ' bytes');
        }
        return self::$validQueue = self::word('queue name', $name);
    }

    /** Formats seconds, rounded up to milliseconds. A negative duration has already elapsed. */
    public static function duration(float $seconds): string
    {
        if (is_nan($seconds) || $seconds > 1e12) {
            throw new InvalidArgumentException('the duration is out of range');
        }
        $ms = (int) ceil(round(max(0, $seconds) * 1000, 3));
        return $ms % 1000 === 0 ? (string) intdiv($ms, 1000) : "{$ms}ms";
    }

    public static function word(string $name, string $value): string
    {
        if ($value === '' || preg_match('~[\x00-\x20\x7f/]~', $value)) {
            throw new InvalidArgumentException(sprintf(
                'invalid %s "%s": it must not be empty or contain "/", spaces or control characters',
                $name,
                addcslashes($value, "\0..\37\177"),
            ));
        }
        return $value;
    }
}
