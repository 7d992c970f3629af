<?php

declare(strict_types=1);

namespace Qserver\Tests;

use InvalidArgumentException;
use Memcached;
use Qserver\{Client, Exception, Job, MemcachedValue, Message, Url};
use Qserver\Internal\{Address, Clock, Rounds};
use UnexpectedValueException;

final class ClientTest extends TestCase
{
    public function testUrls(): void
    {
        $vectors = json_decode(file_get_contents(__DIR__ . '/../../testdata/urls.json'), true);
        $address = fn ($h) => $h['path'] ?? (str_contains($h['host'], ':') ? "[$h[host]]" : $h['host']) . ":$h[port]";
        foreach ($vectors['valid'] as $want) {
            $url = Url::parse($want['url']);
            self::same($url->hosts, array_map($address, $want['hosts']));
            self::same($url->password(), $want['password']);
            foreach (['user', 'tls', 'ca', 'cert', 'key', 'timeout', 'retry', 'prefix'] as $field) {
                self::same($url->$field, is_int($want[$field]) ? (float) $want[$field] : $want[$field]);
            }
            self::same(str_contains(print_r(new Client($url), true), 's3cret'), false);
        }
        foreach ($vectors['invalid'] as $vector) {
            $error = self::thrown(InvalidArgumentException::class, fn () => Url::parse($vector['url']));
            self::same(str_contains("$error", 's3cret'), false);
            self::same(str_contains($error->getMessage(), $vector['says'] ?? ''), true);
        }
    }

    public function testRefusedLoginIsNamedWhileAnotherHostIsDown(): void
    {
        $url = Url::parse('127.0.0.1:1,127.0.0.1:2'); // never connected to
        $deadline = Clock::now() + 0.1;
        $rounds = new Rounds($url, $url->hosts, $deadline);

        iterator_to_array($rounds->reach(fn (Address $address) => throw $address->index === 0
            ? new Exception\ConnectionException('down')
            : new Exception\AuthenticationException('wrong password')));
        self::same(str_contains($rounds->error()->getMessage(), 'wrong password'), true);
    }

    public function testPrefix(): void
    {
        $client = $this->serve('-allow-flush-all');
        $shop = new Client($this->server->url . '&prefix=shop.');
        $queues = array_map(fn (int $i): string => str_pad("$i", 5, 'q'), range(1, 800)); // one reserve only without the prefix
        $reserve = fn () => $shop->reserve([...$queues, 'shop.a'], lease: 600);
        $id = $shop->enqueue('shop.a', '');
        self::same([$shop->counts('shop.a')->ready, $client->counts('shop.shop.a')->ready], [1, 1]);
        self::same([$shop->requeue($reserve()), $shop->release($reserve()), $shop->fail($reserve(), 'x', 0)], [true, true, true]);
        self::same(($job = $reserve())->queue, 'shop.a');
        self::same([$shop->extend($job, 600), $shop->bury($job, 'x'), $shop->deleteDead('shop.a', $id)], [true, true, true]);
        $shop->enqueueMany(array_fill(0, 3, new Message($job->queue, '')));
        self::same([$shop->ack($reserve()), $shop->ackFailed($reserve(), 'x'), $shop->purge('shop.a')], [true, true, 1]);
        self::same(array_map($shop->url->unprefixed(...), ['shop.a', 'blog.a', 'shop.']), ['a', null, null]);
    }

    public function testSettling(): void
    {
        $client = $this->serve();
        foreach (['a,b', str_repeat('q', 250)] as $queue) {
            $id = $client->enqueue($queue, '', ttl: 40 * 86400);
            $reserve = fn () => $client->reserve(['empty', $queue], lease: 600);
            self::same($client->requeue($reserve()), true);
            self::same($client->release($stale = $reserve()), true);
            self::same([$client->ack($stale), $client->extend($stale, 9), $client->fail($stale, 'x')], [false, false, false]);
            self::same($client->fail($reserve(), str_repeat('語', 2000), delay: 0), true);
            $job = $reserve();
            self::same([$job->id, $job->queue, $job->attempt, $job->previousError], [$id, $queue, 3, str_repeat('語', 1365)]);
            self::same([$client->extend($job, 600), $client->bury($job, 'x'), $client->counts($queue)->dead], [true, true, 1]);
            self::same([$client->deleteDead($queue, $id), $client->deleteDead($queue, $id)], [true, false]);
            $client->enqueue($queue, '');
            self::same([$client->release($reserve(), expected: true), $client->ackFailed($job = $reserve(), 'x')], [true, true]);
            self::same([$job->attempt, $client->ackFailed($job, 'x'), $reserve()], [2, false, null]);
        }
    }

    public function testPositions(): void
    {
        $client = $this->serve();
        $client->enqueueMany([new Message('jobs', 'a'), new Message('jobs', 'b')]);
        $order = '';
        $next = function () use ($client, &$order): Job {
            $job = $client->reserve('jobs', lease: 600);
            $order .= $job->body;
            return $job;
        };
        $client->requeue($next());
        $client->fail($next(), 'crashed', delay: 0, keepPosition: true);
        $client->fail($next(), 'failed', delay: 0);
        $client->release($next());
        $client->release($next(), expected: true);
        $next();
        self::same($order, 'aaabab');
    }

    public function testManyQueues(): void
    {
        $client = $this->serve();
        $queues = array_map(fn (int $i) => str_pad("$i", 250, 'q'), range(1, 300));
        $client->enqueueMany([new Message($queues[299], 'last'), new Message($queues[100], 'first')]);
        self::same(array_map(fn () => $client->reserve($queues, 0.01)?->body, range(1, 3)), ['first', 'last', null]);
    }

    public function testUnreachable(): void
    {
        $client = new Client('qserver://' . rawurlencode(__DIR__ . '/no-socket') . '?retry=0');
        self::thrown(Exception\NotSentException::class, fn () => $client->enqueue('q', ''));
    }

    /** @requires OS Linux */
    public function testFrozenFirstAddressWithoutExtSockets(): void
    {
        $server = stream_socket_server('tcp://127.0.0.1:0');
        $port = strrchr(stream_socket_get_name($server, false), ':');
        $frozen = stream_socket_server("tcp://127.0.0.2$port");
        $resolver = 'namespace Qserver\Internal;
            function function_exists($name) { return $name !== "socket_addrinfo_lookup"; }
            function gethostbynamel() { return ["127.0.0.2", "127.0.0.1"]; }';
        $program = $this->php("eval('$resolver'); \$client->enqueue('q', '');", "localhost$port?timeout=600");
        foreach ([$server, $frozen] as $listener) {
            self::same(fgets(stream_socket_accept($listener, 60)), "stats qserver\r\n");
        }
        $program->signal(SIGKILL);
    }

    public function testBulk(): void
    {
        $client = $this->serve('-allow-flush-all', '-max-item-size', '512KiB');
        $messages = array_fill(0, 300, new Message('jobs', 'small'));
        $messages[] = new Message('jobs', str_repeat('x', 600_000));
        $messages[] = new Message('jobs', 'small');
        $error = self::thrown(Exception\BulkException::class, fn () => $client->enqueueMany($messages));
        self::same($error->getPrevious()::class, Exception\TooLargeException::class);
        self::same(array_keys($error->stored), [...range(0, 299), 301]);
        self::same($client->purge('jobs'), 301);
    }

    public function testRandomBytesAreDrawnOncePerBulk(): void
    {
        $client = $this->serve();
        $counter = 'namespace Qserver\Internal;
            function random_bytes($length) { $GLOBALS["draws"]++; return \random_bytes($length); }';
        $program = $this->php("eval('$counter');" . '$draws = 0;
            $messages = array_fill(0, 300, new Qserver\Message("jobs", "same"));
            $ids = [...$client->enqueueMany($messages), ...$client->enqueueMany($messages)];
            echo count(array_filter($ids)), " IDs, $draws draws";');
        self::same([$program->finish(), $client->counts('jobs')->ready], ['600 IDs, 2 draws', 600]);
    }

    /** @requires extension memcached */
    public function testMemcached(): void
    {
        $client = $this->serve();
        mt_srand(1);
        $words = fn (int $count) => implode(' ', array_map(fn () => md5((string) mt_rand(0, 900)), range(1, $count)));
        $values = ['', -7, 0.25, -INF, true, false, null, (object) ['to' => $words(900)], $words(1500), $words(9000)];
        $values = [...$values, str_repeat('ab', 3000), str_repeat('abc', 90_000)];
        $memcached = new Memcached();
        $memcached->addServer($client->url->hosts[0], 0);
        $memcached->setOption(Memcached::OPT_POLL_TIMEOUT, 60_000);
        foreach (['PHP' => 'FASTLZ', 'IGBINARY' => 'ZLIB', 'JSON' => 'FASTLZ', 'MSGPACK' => 'ZLIB'] as $format => $codec) {
            @$memcached->setOption(Memcached::OPT_SERIALIZER, constant("Memcached::SERIALIZER_$format"));
            $memcached->setOption(Memcached::OPT_COMPRESSION_TYPE, constant("Memcached::COMPRESSION_$codec"));
            foreach ($values as $value) {
                $memcached->set('jobs', $value);
                self::same(MemcachedValue::decode($job = $client->reserve('jobs', lease: 600)), $value);
            }
            self::same(strlen($job->body) < 9000, true);
        }
        foreach ([4, 5, 6, 15, 0x10, 0x30, 0x50] as $flags) {
            $job = new Job('corrupt body', 'jobs', 1, '1', flags: $flags);
            self::thrown(UnexpectedValueException::class, fn () => MemcachedValue::decode($job));
        }
    }

    /** @return iterable<string, array{string, ?string, bool}> the arguments of testServerVersion() */
    public static function versions(): iterable
    {
        $refusedAs = [
            'VERSION 1.0.0' => '1.0',
            'VERSION 1.8.0+0123456789ab' => '1.8',
            'VERSION 1.9.0' => '1.9',
            'VERSION 10.1.0' => null,
            'VERSION 2.0.0' => null,
            'VERSION devel' => null,
            'ERROR' => null,
            'SERVER_ERROR unsupported' => null,
        ];
        foreach ($refusedAs as $reply => $release) {
            yield $reply => [$reply, $release, false];
            yield "$reply after a login" => [$reply, $release, true];
        }
    }

    /** @dataProvider versions */
    public function testServerVersion(string $reply, ?string $refusedAs, bool $needsLogin): void
    {
        $server = stream_socket_server('tcp://127.0.0.1:0');
        $host = stream_socket_get_name($server, false);
        $program = $this->php('
            try {
                echo $client->enqueue("q", "x");
            } catch (Qserver\Exception\QserverException $error) {
                echo $error::class, ": ", $error->getMessage();
            }
        ', "qserver://ann:pw@$host?timeout=60&retry=0");

        // Each reply waits for the version request too, which therefore cannot take a round trip of its own.
        $peer = stream_socket_accept($server, 60);
        if ($needsLogin) {
            $refusal = 'CLIENT_ERROR unauthenticated';
            self::answer($peer, "stats qserver\r\nversion", "$refusal\r\n$refusal");
            self::answer($peer, "set login 0 0 6\r\nann pw\r\nversion", "STORED\r\n$reply");
        } else {
            self::answer($peer, "stats qserver\r\nversion", "END\r\n$reply");
        }

        if ($refusedAs === null) {
            self::assertStringStartsWith('ms q 1 ', fgets($peer));
            fwrite($peer, "HD c7\r\n");
            self::same($program->finish(), '7');
        } else {
            self::same(stream_get_contents($peer), '');
            self::same($program->finish(), Exception\RefusedException::class . ": $host: the server runs qserver "
                . "$refusedAs, but this package needs 2.0 or later: "
                . 'upgrade the server first, as docs/upgrading.md describes');
        }
    }

    /** @return iterable<array{string, string, bool}> */
    public static function connectionRefusals(): iterable
    {
        foreach ([true, false] as $lost) {
            yield ["END\r\nVERSION 1.8.0", 'RefusedException', $lost];
            yield ['ERROR', 'RefusedException', $lost];
            yield ['CLIENT_ERROR unauthenticated', 'AuthenticationException', $lost];
        }
    }

    /** @dataProvider connectionRefusals */
    public function testRefusedConnectionLeavesAnEarlierSendUnknown(string $refusal, string $class, bool $lost): void
    {
        $server = stream_socket_server('tcp://127.0.0.1:0');
        $program = $this->php('
            try {
                $client->enqueue("q", "x");
            } catch (Qserver\Exception\QserverException $error) {
                echo $error::class;
            }
        ', stream_socket_get_name($server, false) . '?timeout=60&retry=60');

        $peer = stream_socket_accept($server, 60);
        self::answer($peer, "stats qserver\r\nversion", "END\r\nVERSION 2.0.0");
        self::assertStringStartsWith('ms q 1 ', fgets($peer));
        $lost ? fclose($peer) : self::answer($peer, 'x', 'SERVER_ERROR read-only');

        $next = stream_socket_accept($server, 60);
        self::answer($next, "stats qserver\r\nversion", $refusal);
        self::same($program->finish(), 'Qserver\\Exception\\' . ($lost ? 'OutcomeUnknownException' : $class));
    }

    /** @return iterable<array{string, list<?string>, string}> */
    public static function resentCalls(): iterable
    {
        foreach (['enqueue("q", "x")', 'add("q", "x", "k")', 'openBatch("q", "x")'] as $call) {
            yield [$call, [null, 'NS'], 'OutcomeUnknown'];
        }
        yield ['enqueue("q", "x")', ['SERVER_ERROR read-only', 'NS'], 'NotStored'];
        yield ['enqueue("q", "x")', ['SERVER_ERROR no leader', 'NS'], 'NotStored'];
        yield ['enqueue("q", "x")', [null, 'CLIENT_ERROR no such batch'], 'BatchNotFound'];
    }

    /** @dataProvider resentCalls */
    public function testRefusedResendLeavesAnEarlierSendUnknown(string $call, array $replies, string $type): void
    {
        $server = stream_socket_server('tcp://127.0.0.1:0');
        $program = $this->php('
            try {
                $client->' . $call . ';
            } catch (Qserver\Exception\QserverException $error) {
                echo $error::class;
            }
        ', stream_socket_get_name($server, false) . '?timeout=60&retry=60');

        foreach ($replies as $reply) {
            $peer = stream_socket_accept($server, 60);
            self::answer($peer, "stats qserver\r\nversion", "END\r\nVERSION 2.0.0");
            self::assertStringStartsWith('ms q 1 ', fgets($peer));
            $reply === null ? fclose($peer) : self::answer($peer, 'x', $reply);
        }
        self::same($program->finish(), "Qserver\\Exception\\{$type}Exception");
    }

    public function testConnectionThatClosedWhileIdleIsNoLostReply(): void
    {
        $server = stream_socket_server('tcp://127.0.0.1:0');
        $address = stream_socket_get_name($server, false);
        $program = $this->php('
            $client->enqueue("q", "x");
            fread(stream_socket_client("tcp://' . $address . '"), 1); // waits until the first connection has closed
            try {
                $client->enqueue("q", "x");
            } catch (Qserver\Exception\QserverException $error) {
                echo $error::class;
            }
        ', "$address?timeout=60&retry=60");

        $serve = static function (string $reply) use ($server): mixed {
            $peer = stream_socket_accept($server, 60);
            self::answer($peer, "stats qserver\r\nversion", "END\r\nVERSION 2.0.0");
            fgets($peer);
            self::answer($peer, 'x', $reply);
            return $peer;
        };
        fclose($serve('HD c7'));
        fclose(stream_socket_accept($server, 60));
        $serve('NS');
        self::same($program->finish(), 'Qserver\\Exception\\NotStoredException');
    }

    /**
     * @testWith [[["NS"], ["NS"]]]
     *           [[[], ["CLIENT_ERROR no such batch", "NS"]]]
     *           [[["SERVER_ERROR no leader"], ["NS", "NS"]]]
     * @param list<list<string>> $tries the replies on each connection
     */
    public function testUnknownOutcomeOfABulkEnqueueOutranksAnEarlierRefusal(array $tries): void
    {
        $server = stream_socket_server('tcp://127.0.0.1:0');
        $program = $this->php('
            try {
                $client->enqueueMany([new Qserver\Message("q", "x"), new Qserver\Message("q", "x")]);
            } catch (Qserver\Exception\BulkException $error) {
                echo $error->getPrevious()::class;
            }
        ', stream_socket_get_name($server, false) . '?timeout=60&retry=60');

        $unanswered = 2;
        foreach ($tries as $replies) {
            $peer = stream_socket_accept($server, 60);
            self::answer($peer, "stats qserver\r\nversion", "END\r\nVERSION 2.0.0");
            for ($line = 0; $line < 2 * $unanswered; $line++) {
                fgets($peer);
            }
            foreach ($replies as $reply) {
                fwrite($peer, "$reply\r\n");
                $unanswered -= (int) !str_starts_with($reply, 'SERVER_ERROR');
            }
            fclose($peer);
        }
        self::same($program->finish(), 'Qserver\\Exception\\OutcomeUnknownException');
    }

    public function testReusedConnectionDoesNotAskForTheVersion(): void
    {
        $server = stream_socket_server('tcp://127.0.0.1:0');
        $program = $this->php('
            define("Qserver\PHP_SAPI", "fpm-fcgi");
            $request = fn () => (new Qserver\Client($argv[2], persistent: true))->enqueue("q", "x");
            echo $request(), $request();
        ', stream_socket_get_name($server, false) . '?timeout=60', 'fpm-fcgi');

        $peer = stream_socket_accept($server, 60);
        foreach (["stats qserver\r\nversion" => "END\r\nVERSION 2.0.0", 'stats qserver' => 'END'] as $hello => $reply) {
            self::answer($peer, $hello, $reply);
            self::assertStringStartsWith('ms q 1 ', fgets($peer));
            self::answer($peer, 'x', 'HD c7');
        }
        self::same($program->finish(), '77');
    }

    public function testAckWithARefusedReason(): void
    {
        $server = stream_socket_server('tcp://127.0.0.1:0');
        $program = $this->php('
            $job = new Qserver\Job("", "q", 1, "7");
            echo $client->ackFailed($job, "x");
        ', stream_socket_get_name($server, false) . '?timeout=60');

        $peer = stream_socket_accept($server, 60);
        $exchanges = [
            "stats qserver\r\nversion" => "END\r\nVERSION 2.0.0",
            "ms q 1 Lfail,ack,id=7\r\nx" => 'SERVER_ERROR object too large for cache',
            'md q Lid=7' => 'HD',
        ];
        foreach ($exchanges as $command => $reply) {
            self::answer($peer, $command, $reply);
        }
        self::same($program->finish(), '1');
    }

    /** @param resource $peer */
    private static function answer($peer, string $request, string $reply): void
    {
        self::same(stream_get_contents($peer, strlen($request) + 2), "$request\r\n");
        fwrite($peer, "$reply\r\n");
    }
}
