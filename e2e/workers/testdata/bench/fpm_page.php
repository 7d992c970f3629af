<?php

// A web request that enqueues one job, or reports the CPU time of its process in microseconds.

require __DIR__ . '/vendor/autoload.php';

$job = str_repeat('x', 500);
$persistent = $_SERVER['CONNECTION'] === 'persistent';
if ($_SERVER['MODE'] === 'cpu') {
    $used = getrusage();
    echo ($used['ru_utime.tv_sec'] + $used['ru_stime.tv_sec']) * 1_000_000 + $used['ru_utime.tv_usec'] + $used['ru_stime.tv_usec'];
} elseif ($_SERVER['MODE'] === 'phpredis') {
    $redis = new Redis();
    $connect = $persistent ? $redis->pconnect(...) : $redis->connect(...);
    $connect('tls://127.0.0.1', (int) getenv('REDIS_PORT'), 10, null, 0, 10, ['stream' => ['cafile' => getenv('CA')]]);
    echo $redis->rPush('jobs', $job);
} else {
    echo (new Qserver\Client(persistent: $persistent))->enqueue('jobs', $job);
}
