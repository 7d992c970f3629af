<?php

declare(strict_types=1);

namespace Qserver;

use InvalidArgumentException;
use Qserver\Internal\Command;
use Qserver\Internal\Host;
use Qserver\Internal\HostList;

/** Connection settings: qserver[s]://[user:password@]host[:port][,host[:port]...][?option=value&...] */
final class Url
{
    /**
     * @param non-empty-list<string> $hosts each "host:port" or the path of a Unix socket
     * @param float $timeout seconds per connect or reply
     * @param float $retry seconds for which a call keeps trying
     * @param ?float $connectTimeout seconds after which a round of the servers waits for no slow one
     * @param string $prefix precedes every queue name on the server
     */
    private function __construct(
        public readonly array $hosts,
        public readonly ?string $user = null,
        private readonly ?string $password = null,
        public readonly bool $tls = false,
        public readonly ?string $ca = null,
        public readonly ?string $cert = null,
        public readonly ?string $key = null,
        public readonly float $timeout = 10,
        public readonly float $retry = 15,
        /** @internal */
        public readonly ?float $connectTimeout = null,
        public readonly string $prefix = '',
    ) {
    }

    /** Parses a URL, by default QSERVER_URL. Errors quote only option names, since the rest may be a password. */
    public static function parse(#[\SensitiveParameter] ?string $url = null): self
    {
        $url ??= Host::variable('QSERVER_URL') ?: '127.0.0.1';
        $url = trim($url); // a secret from a file often ends in a line break
        if (preg_match('/^["\']/', $url)) {
            throw self::invalid('expected no quotes around it');
        }
        if (str_starts_with($url, '/')) {
            return new self([$url]);
        }

        $rest = (string) preg_replace('~^\w+://~', '', $url);
        if (preg_match('~^[^/?]*(?!/?\?(ca|cert|key|timeout|retry|prefix)=)[/?].*@~s', $rest)) {
            throw self::invalid('percent-encode any / or ? in the password, as %2F or %3F');
        }
        if (preg_match('~^[^?]*/[^?]~', $rest)) {
            throw self::invalid('a path such as /0 is not allowed');
        }

        $pattern = '~^(?:qserver(s)?://)?(?:([^:/?]+):([^/?]*)@)?([^@/?]+)/?(?:\?(.*))?$~Di';
        if (!preg_match($pattern, $url, $parts, PREG_UNMATCHED_AS_NULL)) {
            throw self::invalid('expected qserver[s]://[user:password@]host[:port][,...][?option=value&...]');
        }

        [, $secure, $user, $password, $hosts, $query] = $parts;
        $options = self::options($query ?? '');
        return new self(
            self::hosts($hosts),
            $user === null ? null : rawurldecode($user),
            $password === null ? null : rawurldecode($password),
            ($secure ?? $options['ca'] ?? $options['cert'] ?? $options['key'] ?? null) !== null,
            $options['ca'] ?? null,
            $options['cert'] ?? null,
            $options['key'] ?? null,
            (float) ($options['timeout'] ?? 10),
            (float) ($options['retry'] ?? 15),
            prefix: $options['prefix'] ?? '',
        );
    }

    public function password(): ?string
    {
        return $this->password;
    }

    /** Returns a copy with other time limits, in seconds. */
    public function withLimits(float $timeout, float $retry, ?float $connectTimeout = null): self
    {
        return new self(
            $this->hosts,
            $this->user,
            $this->password,
            $this->tls,
            $this->ca,
            $this->cert,
            $this->key,
            $timeout,
            $retry,
            $connectTimeout,
            $this->prefix,
        );
    }

    /** Returns a queue's name on the server. Client, Consumer and Worker call this themselves. */
    public function storedName(string $queue): string
    {
        Command::queueName($queue);
        if ($this->prefix === '') {
            return $queue;
        }
        // The server reads {mail} as mail, but not after a prefix.
        $name = preg_match('/^\{(.+)\}$/', $queue, $parts) ? $parts[1] : $queue;
        $room = Command::MAX_KEY - strlen($this->prefix);
        return strlen($name) <= $room ? $this->prefix . $name : throw new InvalidArgumentException(
            "invalid queue name \"$queue\": expected at most $room bytes after the prefix $this->prefix",
        );
    }

    /**
     * Returns the name under which the server lists a queue. Only the memcached port removes a proxy's hash tag.
     *
     * @internal
     */
    public function listedName(string $queue): string
    {
        return (string) preg_replace('/^(?|\{(.+)\}|(.+)\|#\|)$/', '$1', $this->storedName($queue));
    }

    /** Reverses storedName(). Returns null for a queue outside the prefix. */
    public function unprefixed(string $stored): ?string
    {
        $inside = str_starts_with($stored, $this->prefix) && $stored !== $this->prefix;
        return $inside ? substr($stored, strlen($this->prefix)) : null;
    }

    /** @return array<string, mixed> */
    public function __debugInfo(): array
    {
        return ['hosts' => $this->hosts, 'user' => $this->user, 'tls' => $this->tls, 'prefix' => $this->prefix];
    }

    /** @return non-empty-list<string> */
    private static function hosts(#[\SensitiveParameter] string $list): array
    {
        $hosts = [];
        foreach (array_map(rawurldecode(...), HostList::split($list)) as $host) {
            if (str_starts_with($host, '/')) {
                $hosts[] = $host;
                continue;
            }
            if (!preg_match('/^([\w.-]+|\[[\w:.%]+\])(?::(\d{1,5}))?$/D', $host, $parts)) {
                throw self::invalid('a host must be name[:port], [IPv6][:port] or a percent-encoded path');
            }
            $port = (int) ($parts[2] ?? 11211);
            $hosts[] = $port >= 1 && $port <= 65535 ? "$parts[1]:$port" : throw self::invalid('port out of range');
        }
        return $hosts;
    }

    /** @return array<string, string> */
    private static function options(#[\SensitiveParameter] string $query): array
    {
        $options = [];
        foreach (array_diff(explode('&', $query), ['']) as $option) {
            [$name, $value] = array_map(rawurldecode(...), explode('=', $option, 2)) + [1 => ''];
            $seconds = is_numeric($value) && is_finite((float) $value) ? (float) $value : -1;
            $options[$name] = match ($name) {
                'ca', 'cert', 'key' => $value !== '' ? $value : throw self::invalid("$name must name a file"),
                'timeout' => $seconds > 0 ? $value : throw self::invalid('timeout must be more than 0 seconds'),
                'retry' => $seconds >= 0 ? $value : throw self::invalid('retry must be 0 or more seconds'),
                'prefix' => preg_match('/^[A-Za-z0-9._:-]{1,100}$/D', $value) ? $value : throw self::invalid(
                    'bad prefix: expected 1 to 100 ASCII letters, digits or the characters . _ - :',
                ),
                default => throw self::invalid(
                    "unknown option $name; expected ca, cert, key, timeout, retry or prefix",
                ),
            };
        }
        return $options;
    }

    private static function invalid(string $problem): InvalidArgumentException
    {
        return new InvalidArgumentException("invalid qserver URL: $problem");
    }
}
