<?php

// php client_test.php TEST URLS.json runs one test against QSERVER_URL, and prints only failures.

use Qserver\{Client, Consumer, Exception, Job, MemcachedValue, Message, Url};

require __DIR__ . '/vendor/autoload.php';

$same = function (mixed $got, mixed $want): void {
    if (serialize($got) !== serialize($want)) {
        printf("line %d: got %.300s, want %.300s\n", debug_backtrace()[0]['line'], serialize($got), serialize($want));
    }
};
$thrown = function (string $class, Closure $call) use ($same): Throwable {
    try {
        $call();
    } catch (Throwable $error) {
        $same($error::class, $class);
        return $error;
    }
    throw new LogicException("no $class");
};
$client = new Client();
$queue = $argv[1];

$tests['urls'] = function () use ($same, $thrown, $argv): void {
    $vectors = json_decode(file_get_contents($argv[2]), true);
    $address = fn ($h) => $h['path'] ?? (str_contains($h['host'], ':') ? "[$h[host]]" : $h['host']) . ":$h[port]";
    foreach ($vectors['valid'] as $want) {
        $url = Url::parse($want['url']);
        $same($url->hosts, array_map($address, $want['hosts']));
        $same($url->password(), $want['password']);
        foreach (['user', 'tls', 'ca', 'cert', 'key', 'timeout', 'retry', 'prefix'] as $field) {
            $same($url->$field, is_int($want[$field]) ? (float) $want[$field] : $want[$field]);
        }
        $same(str_contains(print_r(new Client($url), true), 's3cret'), false);
    }
    foreach ($vectors['invalid'] as $vector) {
        $error = $thrown(InvalidArgumentException::class, fn () => Url::parse($vector['url']));
        $same(str_contains("$error", 's3cret'), false);
        $same(str_contains($error->getMessage(), $vector['says'] ?? ''), true);
    }
};

$tests['prefix'] = function () use ($same, $client): void {
    $shop = new Client(getenv('QSERVER_URL') . '&prefix=shop.');
    $queues = array_map(fn (int $i): string => str_pad("$i", 5, 'q'), range(1, 800)); // one reserve only without the prefix
    $reserve = fn () => $shop->reserve([...$queues, 'shop.a'], lease: 600);
    $id = $shop->enqueue('shop.a', '');
    $same([$shop->counts('shop.a')->ready, $client->counts('shop.shop.a')->ready], [1, 1]);
    $same([$shop->requeue($reserve()), $shop->release($reserve()), $shop->fail($reserve(), 'x', 0)], [true, true, true]);
    $same(($job = $reserve())->queue, 'shop.a');
    $same([$shop->extend($job, 600), $shop->bury($job, 'x'), $shop->deleteDead('shop.a', $id)], [true, true, true]);
    $shop->enqueueMany(array_fill(0, 3, new Message($job->queue, '')));
    $same([$shop->ack($reserve()), $shop->ackFailed($reserve(), 'x'), $shop->purge('shop.a')], [true, true, 1]);
    $same(array_map($shop->url->unprefixed(...), ['shop.a', 'blog.a', 'shop.']), ['a', null, null]);
};

$tests['settling'] = function () use ($same, $client): void {
    foreach (['a,b', str_repeat('q', 250)] as $queue) {
        $id = $client->enqueue($queue, '', ttl: 40 * 86400);
        $reserve = fn () => $client->reserve(['empty', $queue], lease: 600);
        $same($client->requeue($reserve()), true);
        $same($client->release($stale = $reserve()), true);
        $same([$client->ack($stale), $client->extend($stale, 9), $client->fail($stale, 'x')], [false, false, false]);
        $same($client->fail($reserve(), str_repeat('語', 2000), delay: 0), true);
        $job = $reserve();
        $same([$job->id, $job->queue, $job->attempt, $job->previousError], [$id, $queue, 3, str_repeat('語', 1365)]);
        $same([$client->extend($job, 600), $client->bury($job, 'x'), $client->counts($queue)->dead], [true, true, 1]);
        $same([$client->deleteDead($queue, $id), $client->deleteDead($queue, $id)], [true, false]);
        $client->enqueue($queue, '');
        $same([$client->release($reserve(), expected: true), $client->ackFailed($job = $reserve(), 'x')], [true, true]);
        $same([$job->attempt, $client->ackFailed($job, 'x'), $reserve()], [2, false, null]);
    }
};

$tests['positions'] = function () use ($same, $client, $queue): void {
    $client->enqueueMany([new Message($queue, 'a'), new Message($queue, 'b')]);
    $order = '';
    $next = function () use ($client, $queue, &$order): Job {
        $job = $client->reserve($queue, lease: 600);
        $order .= $job->body;
        return $job;
    };
    $client->requeue($next());
    $client->fail($next(), 'crashed', delay: 0, keepPosition: true);
    $client->fail($next(), 'failed', delay: 0);
    $client->release($next());
    $client->release($next(), expected: true);
    $next();
    $same($order, 'aaabab');
};

$tests['older server'] = function () use ($same): void {
    $server = stream_socket_server('tcp://127.0.0.1:0');
    $client = new Client(stream_socket_get_name($server, false) . '?timeout=60');
    $job = new Job('', 'q', 1, '7');
    if (pcntl_fork() === 0) {
        $same([$client->release($job), $client->ackFailed($job, 'x')], [true, true]);
        $client->close();
        $same($client->release($job), true);
        exit;
    }
    $new = 'md q Lrelease=0,position=back,id=7';
    foreach ([[$new, 'md q Lrelease=0,id=7', 'md q Lid=7'], [$new, 'md q Lrelease=0,id=7']] as $commands) {
        $peer = stream_socket_accept($server, 60);
        foreach (['stats qserver', ...$commands] as $i => $command) {
            $same(fgets($peer), "$command\r\n");
            fwrite($peer, (['END', 'CLIENT_ERROR unknown queue option'][$i] ?? 'HD') . "\r\n");
        }
    }
    pcntl_wait($status);
};

$tests['many queues'] = function () use ($same, $client): void {
    $queues = array_map(fn (int $i) => str_pad("$i", 250, 'q'), range(1, 300));
    $client->enqueueMany([new Message($queues[299], 'last'), new Message($queues[100], 'first')]);
    $same(array_map(fn () => $client->reserve($queues, 0.01)?->body, range(1, 3)), ['first', 'last', null]);
};

$tests['unreachable'] = function () use ($thrown): void {
    $client = new Client('qserver://' . rawurlencode(__DIR__ . '/no-socket') . '?retry=0');
    $thrown(Exception\NotSentException::class, fn () => $client->enqueue('q', ''));
};

$tests['bulk'] = function () use ($same, $thrown, $client, $queue): void {
    $messages = array_fill(0, 300, new Message($queue, 'small'));
    $messages[] = new Message($queue, str_repeat('x', 600_000));
    $messages[] = new Message($queue, 'small');
    $error = $thrown(Exception\BulkException::class, fn () => $client->enqueueMany($messages));
    $same($error->getPrevious()::class, Exception\TooLargeException::class);
    $same(array_keys($error->stored), [...range(0, 299), 301]);
    $same($client->purge($queue), 301);
};

$tests['fork'] = function () use ($same, $client, $queue): void {
    $client->enqueue($queue, 'held');
    $consumer = new Consumer($client, 600);
    $job = $consumer->reserve($queue);
    $child = pcntl_fork();
    for ($i = 0; $i < 20; $i++) {
        $id = $client->enqueue("fork$child", "$i");
        $same($client->reserve("fork$child")->id, $id);
    }
    $child === 0 ? exit() : pcntl_waitpid($child, $status);
    $same($consumer->ack($job), true); // the child's exit did not fail it
};

$tests['init'] = function () use ($same, $thrown, $client, $queue): void {
    eval('namespace Qserver; function getmypid(): int { return 1; }');
    $client->enqueue($queue, 'untouched');
    $worker = new Qserver\Worker($client, [$queue], timeout: 600);
    $error = $thrown(Exception\QserverException::class, fn () => $worker->runInProcess(fn () => exit('it ran')));
    $same([str_contains($error->getMessage(), 'process 1'), $client->counts($queue)->ready], [true, 1]);
};

// The keeper sees a simulated process 1, which lives for one round and has no children. No signal is sent.
$tests['stuck-init'] = function () use ($same, $client, $queue): void {
    eval('namespace Qserver\Internal;
        function posix_getppid(): int { static $calls = 0; return $calls++ === 0 ? 1 : 0; }
        function file_get_contents(): string { return ""; }
        function posix_kill(): never { throw new \LogicException("tried to kill process 1"); }
        function error_log(): void {}');
    $client->enqueue($queue, '');
    $job = $client->reserve($queue, lease: 600);
    [$worker, $channel] = Qserver\Internal\Process::socketPair();
    $start = Qserver\Internal\Clock::now() - 60;
    fwrite($worker, "hold $job->receipt $start $queue $job->id 1\ntime $job->receipt $start 1\n");
    $watchdog = new Qserver\Internal\Watchdog(alarm: true);
    (new Qserver\Internal\LeaseKeeper($client->url, 600, $watchdog, 1, $channel))->run();
    $same(strtok($client->reserve($queue, 30)->previousError, ':'), 'WorkerLost'); // released only by its death
};

$tests['memcached'] = function () use ($same, $thrown, $client, $queue): void {
    mt_srand(1);
    $words = fn (int $count) => implode(' ', array_map(fn () => md5((string) mt_rand(0, 900)), range(1, $count)));
    $values = ['', -7, 0.25, -INF, true, false, null, (object) ['to' => $words(900)], $words(1500), $words(9000)];
    $values = [...$values, str_repeat('ab', 3000), str_repeat('abc', 90_000)];
    $memcached = new Memcached();
    $memcached->addServer(...explode(':', $client->url->hosts[0]));
    $memcached->setOption(Memcached::OPT_POLL_TIMEOUT, 60_000);
    foreach (['PHP' => 'FASTLZ', 'IGBINARY' => 'ZLIB', 'JSON' => 'FASTLZ', 'MSGPACK' => 'ZLIB'] as $format => $codec) {
        @$memcached->setOption(Memcached::OPT_SERIALIZER, constant("Memcached::SERIALIZER_$format"));
        $memcached->setOption(Memcached::OPT_COMPRESSION_TYPE, constant("Memcached::COMPRESSION_$codec"));
        foreach ($values as $value) {
            $memcached->set($queue, $value);
            $same(MemcachedValue::decode($job = $client->reserve($queue, lease: 600)), $value);
        }
        $same(strlen($job->body) < 9000, true);
    }
    foreach ([4, 5, 6, 15, 0x10, 0x30, 0x50] as $flags) {
        $job = new Job('corrupt body', $queue, 1, '1', flags: $flags);
        $thrown(UnexpectedValueException::class, fn () => MemcachedValue::decode($job));
    }
};

$tests[$argv[1]]();
