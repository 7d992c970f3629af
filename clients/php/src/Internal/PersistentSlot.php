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
 * PHP cannot list the streams of earlier requests, so a socket whose suffix falls out of use stays open. The suffix
 * therefore omits the TLS files' directories, which change with each deploy, and their contents, which change with each
 * renewal. Instead, the idle mark is a checksum of the contents, so a socket that was opened with others is replaced.
 *
 * @internal
 */
final class PersistentSlot
{
    private const SLOTS = 8;
    private const BUSY = 8192; // PHP's default, so a new stream is busy

    /** @var array<string, WeakReference<self>> by suffix */
    private static array $claimed = [];

    private function __construct(
        private readonly Url $url,
        private readonly string $suffix,
        private readonly int $idleMark,
    ) {
    }

    /** Returns null if all slots are in use. A slot is free again once its object is gone. */
    public static function claim(Url $url): ?self
    {
        $settings = [Host::pid(), $url->hosts, $url->user, $url->password(), $url->tls];
        foreach ([$url->ca, $url->cert, $url->key] as $file) {
            $settings[] = basename($file ?? '');
        }
        foreach ([Host::setting('openssl.cafile'), Host::setting('openssl.capath')] as $file) {
            $settings[] = $file && $file[0] !== '/' ? getcwd() . "/$file" : $file;
        }
        $hash = hash('sha256', serialize($settings));

        for ($number = 0; $number < self::SLOTS; $number++) {
            $suffix = "/qserver-$hash-$number";
            if ((self::$claimed[$suffix] ?? null)?->get() === null) {
                $slot = new self($url, $suffix, self::idleMark($url));
                self::$claimed[$suffix] = WeakReference::create($slot);
                return $slot;
            }
        }
        return null;
    }

    /** @param resource $stream */
    public function mark($stream, bool $idle): void
    {
        stream_set_chunk_size($stream, $idle ? $this->idleMark : self::BUSY);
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

    /** Returns a chunk size above BUSY. PHP allocates nothing for it, because an idle stream is never read. */
    private static function idleMark(Url $url): int
    {
        $contents = [];
        foreach ([$url->ca, $url->cert, $url->key] as $file) {
            $contents[] = $file ? @file_get_contents($file) : null; // connecting reports an unreadable file
        }
        return self::BUSY + 1 + (crc32(serialize($contents)) & 0x3fff_ffff);
    }

    /** @return ?resource the stream, if it has the idle mark. Any other is closed, which drops a partial command */
    private function take(Address $address)
    {
        $uri = $this->uri($address);
        // Without STREAM_CLIENT_CONNECT, PHP returns an unconnected stream if it has no open one.
        $stream = $uri === null ? false : @stream_socket_client($uri, flags: STREAM_CLIENT_PERSISTENT);
        if ($stream && stream_set_chunk_size($stream, self::BUSY) !== $this->idleMark) {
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
