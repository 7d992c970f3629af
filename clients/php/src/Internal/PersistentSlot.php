<?php

declare(strict_types=1);

namespace Qserver\Internal;

use Qserver\Url;
use WeakReference;

/**
 * The exclusive right to one socket that outlasts the web request.
 *
 * PHP finds a persistent stream by its address alone, and ignores what follows the port when it connects. A suffix
 * therefore separates logins, TLS settings, processes and the clients within a request.
 *
 * A request can die in mid-command without running any cleanup, so the stream itself must record whether it is idle.
 * Its chunk size serves as that mark: PHP keeps it between requests, unlike the stream's context.
 *
 * @internal
 */
final class PersistentSlot
{
    private const SLOTS = 8;
    private const BUSY = 8192; // PHP's default, so a new stream is busy
    private const IDLE = 8193;

    /** @var array<string, WeakReference<self>> by suffix */
    private static array $claimed = [];

    private function __construct(private readonly Url $url, private readonly string $suffix)
    {
    }

    /** Returns null if all slots are in use. A slot is free again once its object is gone. */
    public static function claim(Url $url): ?self
    {
        $settings = [getmypid(), $url->hosts, $url->user, $url->password(), $url->tls];
        foreach ([$url->ca, $url->cert, $url->key, ini_get('openssl.cafile'), ini_get('openssl.capath')] as $file) {
            $settings[] = $file && $file[0] !== '/' ? getcwd() . "/$file" : $file;
        }
        $hash = hash('sha256', serialize($settings));
        for ($number = 0; $number < self::SLOTS; $number++) {
            $suffix = "/qserver-$hash-$number";
            if ((self::$claimed[$suffix] ?? null)?->get() === null) {
                self::$claimed[$suffix] = WeakReference::create($slot = new self($url, $suffix));
                return $slot;
            }
        }
        return null;
    }

    /** @param resource $stream */
    public function mark($stream, bool $idle): void
    {
        stream_set_chunk_size($stream, $idle ? self::IDLE : self::BUSY);
    }

    /** @return ?array{Address, resource} the socket that an earlier request has left idle, on whichever server */
    public function find(): ?array
    {
        foreach ([false, true] as $resolve) {
            foreach ($this->url->hosts as $index => $host) {
                foreach ($resolve ? Address::resolve($index, $host) : [new Address($index, $host, $host)] as $address) {
                    if ($stream = $this->take($address)) {
                        return [$address, $stream];
                    }
                }
            }
        }
        return null;
    }

    /** Returns the URI for a new socket, after closing any old one, which PHP would otherwise return instead. */
    public function vacate(Address $address): ?string
    {
        if ($stream = $this->take($address)) {
            fclose($stream);
        }
        return $this->uri($address);
    }

    /** @return ?resource the idle stream. One that was left busy is closed, so that the server drops a partial command */
    private function take(Address $address)
    {
        $uri = $this->uri($address);
        // Without STREAM_CLIENT_CONNECT, PHP returns an unconnected stream if it has no open one.
        $stream = $uri === null ? false : @stream_socket_client($uri, flags: STREAM_CLIENT_PERSISTENT);
        if ($stream && stream_set_chunk_size($stream, self::BUSY) !== self::IDLE) {
            fclose($stream);
            return null;
        }
        return $stream ?: null;
    }

    /** A host with one address goes by its name, so that find() needs no DNS. A socket's path can have no suffix. */
    private function uri(Address $address): ?string
    {
        $target = $address->alone ? $address->host : $address->target;
        return $target[0] === '/' ? null : ($this->url->tls ? 'tls' : 'tcp') . "://$target$this->suffix";
    }
}
