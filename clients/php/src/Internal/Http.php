<?php

declare(strict_types=1);

namespace Qserver\Internal;

use Qserver\Exception\AuthenticationException;
use Qserver\Exception\ConnectionException;
use Qserver\Exception\OutcomeUnknownException;
use Qserver\Exception\PermissionException;
use Qserver\Exception\RefusedException;
use Qserver\Url;

/**
 * Sends requests to the first HTTP port that serves them, with the URL's login and time limits. It uses sockets,
 * because PHP's HTTP streams need allow_url_fopen.
 *
 * @internal
 */
final class Http
{
    private const ADVICE = "this call uses the server's -admin port, so check QSERVER_ADMIN (https:// for TLS)";

    /** @var ?non-empty-list<HttpAddress> parsed on first use, because most programs never need the HTTP port */
    private ?array $addresses = null;
    private ?Address $last = null;
    /** The last history that both ports reported. */
    private ?string $history = null;
    private readonly Refusals $refusals;

    /**
     * @param ?string $list see HttpAddress; by default QSERVER_ADMIN
     * @param ?string $ca by default QSERVER_ADMIN_CA, or else the URL's
     */
    public function __construct(
        private readonly Url $url,
        private readonly ?string $list = null,
        private ?string $ca = null,
    ) {
        $this->refusals = new Refusals();
    }

    /** QSERVER_ADMIN belongs to QSERVER_URL's servers, which must get neither the login nor the actions for others. */
    public static function variablesApply(Url $url, #[\SensitiveParameter] ?string $qserverUrl): bool
    {
        return $qserverUrl === null || array_intersect(Url::parse($qserverUrl)->hosts, $url->hosts) !== [];
    }

    /**
     * Returns the response's body, or null if the queue or message does not exist. A GET is repeated until the
     * retry time is over; another request only while it cannot have had an effect.
     *
     * @param string $path after /api/v1/
     * @param ?array<string, mixed> $json
     */
    public function request(string $method, string $path, ?array $json = null): ?string
    {
        if ($this->addresses === null) {
            $this->ca = $this->ca ?: $this->setting('QSERVER_ADMIN_CA') ?? $this->url->ca;
            $list = $this->list ?: $this->setting('QSERVER_ADMIN');
            $this->addresses = HttpAddress::list($list, $this->url, $this->url->tls || $this->ca !== null);
        }

        $body = $json === null ? '' : json_encode($json, JSON_THROW_ON_ERROR);
        $hosts = array_column($this->addresses, 'host');
        $deadline = Clock::now() + $this->url->retry;
        $rounds = new Rounds($this->url, $hosts, $deadline, $this->last, refusals: $this->refusals);
        $probe = fn (Address $address, float $limit): array
            => $this->exchange($this->open($address, $limit), $address, 'GET', 'readyz?for=workers', '');

        foreach ($rounds->reach($probe) as $address => $readiness) {
            $this->last = $address;
            $mayHaveRun = false;
            try {
                $this->refusals->guard($address, function () use ($address, $readiness): void {
                    $this->rejectSlave($address, ...$readiness);
                    $this->rejectOtherServer($address);
                });

                $stream = $this->open($address);
                $mayHaveRun = $method !== 'GET';
                [$status, $text] = $this->exchange($stream, $address, $method, "api/v1/$path", $body);
                $mayHaveRun = $mayHaveRun && $status !== 421;
                return self::result($address, $status, $text);
            } catch (AuthenticationException $error) { // the request has done nothing
                $rounds->fail($address, $error);
            } catch (ConnectionException $error) {
                $rounds->fail($address, $error);
                if ($mayHaveRun) {
                    throw OutcomeUnknownException::after($error);
                }
            }
        }

        throw new ConnectionException("{$rounds->error()->getMessage()}; " . self::ADVICE, 0, $rounds->error());
    }

    /** A slave's data and permissions may be outdated. A reverse proxy may lack these endpoints. */
    private function rejectSlave(Address $address, int $status, string $text): void
    {
        if ($status !== 503) {
            return;
        }

        // A master may be unready for the same reason as a slave, such as a shutdown. Asking also checks the login,
        // without which a wrong password would look like an outage of the slaves.
        $role = $this->replication($address, 'role');
        if ($role === 'slave' || str_contains($text, '"read-only')) {
            self::result($address, $status, $text); // throws
        }
    }

    /** Another server may have other messages with the same IDs. */
    private function rejectOtherServer(Address $address): void
    {
        $history = $this->replication($address, 'history');
        if (!is_string($history) || $history === $this->history) {
            return;
        }
        if (!(new Overview($this->url))->mayHaveHistory($history)) {
            throw new RefusedException(
                "$address->host belongs to another server than the qserver URL: "
                . 'check QSERVER_ADMIN or the option admin',
            );
        }
        $this->history = $history;
    }

    private function replication(Address $address, string $field): mixed
    {
        [$status, $text] = $this->exchange($this->open($address), $address, 'GET', 'api/v1/replication', '');
        if ($status === 401 && $this->url->user !== null) {
            self::result($address, $status, $text); // throws
        }
        return json_decode($text, true)[$field] ?? null;
    }

    /** @return resource */
    private function open(Address $address, ?float $timeout = null)
    {
        $timeout ??= $this->url->timeout;
        $tls = $this->addresses[$address->index]->tls ? ['cafile' => $this->ca] : null;
        $stream = Socket::open($address, $tls, $timeout);
        stream_set_timeout($stream, (int) $timeout, (int) (fmod($timeout, 1) * 1e6));
        return $stream;
    }

    /**
     * @param resource $stream
     * @return array{int, string} the status and the body
     */
    private function exchange(
        $stream,
        Address $address,
        string $method,
        string $path,
        #[\SensitiveParameter] string $body,
    ): array {
        $login = base64_encode("{$this->url->user}:{$this->url->password()}");
        @fwrite($stream, "$method {$this->addresses[$address->index]->path}/$path HTTP/1.1\r\nHost: $address->host\r\n"
            . ($this->url->user === null ? '' : "Authorization: Basic $login\r\n")
            . "User-Agent: qserver-php\r\nConnection: close\r\nContent-Type: application/json\r\n"
            . 'Content-Length: ' . strlen($body) . "\r\n\r\n$body");

        $head = self::line($stream, $address);
        if (!preg_match('~^HTTP/1\.\d (\d{3})~', $head, $status)) {
            throw new RefusedException("$address->host: expected an HTTP response; " . self::ADVICE);
        }
        while (($line = self::line($stream, $address)) !== "\r\n") {
            $head .= $line;
        }

        if (preg_match('/^content-length: *(\d+)/mi', $head, $length)) {
            return [(int) $status[1], self::read($stream, $address, (int) $length[1])];
        }
        if (!preg_match('/^transfer-encoding: *chunked/mi', $head)) {
            $text = (string) @stream_get_contents($stream);
            return feof($stream) ? [(int) $status[1], $text] : throw self::broken($stream, $address);
        }

        $text = '';
        while ($size = intval(self::line($stream, $address), 16)) {
            $text .= self::read($stream, $address, $size);
            self::line($stream, $address); // the line break after the chunk
        }
        return [(int) $status[1], $text];
    }

    private static function result(Address $address, int $status, string $text): ?string
    {
        if ($status >= 200 && $status < 300) {
            return $text;
        }

        $json = json_decode($text, true);
        $reason = is_array($json) && is_string($json['error'] ?? null) ? $json['error'] : null;
        $message = "$address->host: " . ($reason ?? "HTTP $status: " . trim(substr(strtok($text, "\n") ?: '', 0, 200)));
        return match (true) {
            $status === 404 && preg_match('/^there is no (queue|message) /', $reason ?? '') === 1 => null,
            $status === 401 => throw new AuthenticationException(
                "$message; the HTTP port gets the user and password of the qserver URL",
            ),
            $status === 403 => throw new PermissionException($message),
            $status === 421 && !str_contains($message, '-admin-hosts'), // a slave
            $status >= 500 => throw new ConnectionException($message),
            $reason === null => throw new RefusedException("$message; " . self::ADVICE),
            default => throw new RefusedException($message),
        };
    }

    /** @param resource $stream */
    private static function line($stream, Address $address): string
    {
        $line = (string) @fgets($stream, 16384);
        return str_ends_with($line, "\n") ? $line : throw self::broken($stream, $address);
    }

    /** @param resource $stream */
    private static function read($stream, Address $address, int $length): string
    {
        $data = (string) @stream_get_contents($stream, $length);
        return strlen($data) === $length ? $data : throw self::broken($stream, $address);
    }

    /** @param resource $stream */
    private static function broken($stream, Address $address): ConnectionException
    {
        $timedOut = stream_get_meta_data($stream)['timed_out'];
        return new ConnectionException("$address->host: " . ($timedOut ? 'timed out' : 'connection closed'));
    }

    private function setting(string $name): ?string
    {
        $value = self::env($name);
        return $value !== null && self::variablesApply($this->url, self::env('QSERVER_URL')) ? $value : null;
    }

    /** Symfony loads .env files only into $_SERVER and $_ENV. */
    private static function env(string $name): ?string
    {
        $value = $_SERVER[$name] ?? Host::variable($name);
        return is_string($value) && $value !== '' ? $value : null;
    }
}
