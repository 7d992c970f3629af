<?php

declare(strict_types=1);

namespace Qserver\Tests;

/** Answers probes in the test's own process, whenever serve() is called. */
final class FakeNode
{
    private const TLS_VERSION = STREAM_CRYPTO_METHOD_TLSv1_2_SERVER;

    public readonly int $port;
    public readonly string $host;
    public int $accepted = 0;
    /** @var list<string> */
    public array $received = [];
    /** @var resource */
    private $listener;
    /** @var array<array{resource, bool}> each open connection, and whether it awaits a TLS handshake */
    private array $peers = [];

    /**
     * @param ?string $role null for a server without a cluster, or "silent" for one that never sends its statistics
     * @param ?string $pem a file with a certificate and its key, for TLS 1.2, whose handshake takes two round trips
     */
    public function __construct(private readonly ?string $role, private readonly ?string $pem = null)
    {
        $context = stream_context_create(['ssl' => ['local_cert' => $pem], 'socket' => ['tcp_nodelay' => true]]);
        $this->listener = stream_socket_server('tcp://127.0.0.1:0', context: $context);
        $this->host = stream_socket_get_name($this->listener, false);
        $this->port = (int) explode(':', $this->host)[1];
    }

    /** Returns the number of connections that are still open. */
    public function serve(): int
    {
        while ($peer = @stream_socket_accept($this->listener, 0)) {
            stream_set_blocking($peer, false);
            $this->peers[] = [$peer, $this->pem !== null];
            $this->accepted++;
        }

        foreach ($this->peers as $key => [$peer, $inHandshake]) {
            $secured = $inHandshake ? @stream_socket_enable_crypto($peer, true, self::TLS_VERSION) : true;
            $this->peers[$key][1] = $secured === 0;
            while ($secured && $line = @fgets($peer)) {
                $this->received[] = trim($line);
                @fwrite($peer, $this->reply(trim($line)));
            }
            if ($secured === false || stream_get_meta_data($peer)['eof']) {
                unset($this->peers[$key]);
            }
        }
        return count($this->peers);
    }

    private function reply(string $line): string
    {
        return match (true) {
            $line !== 'stats' => "END\r\n",
            $this->role === 'silent' => '',
            $this->role === null => "STAT pid 1\r\nEND\r\n",
            default => "STAT pid 1\r\nSTAT cluster_role $this->role\r\nEND\r\n",
        };
    }
}
