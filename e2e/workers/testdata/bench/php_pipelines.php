<?php

// Runs in the application of testdata/laravel, and prints the microseconds per job of each case in each round, as JSON.

use App\BenchJob;
use Illuminate\Support\Facades\{DB, Queue};
use Qserver\{Client, Message};

const ROUNDS = 9;
const MESSAGES = 20_000;
const JOBS = 200;

function cpuTime(): float
{
    $usage = getrusage();
    return 1e6 * ($usage['ru_utime.tv_sec'] + $usage['ru_stime.tv_sec'])
        + $usage['ru_utime.tv_usec'] + $usage['ru_stime.tv_usec'];
}

function elapsedTime(): float
{
    return hrtime(true) / 1e3;
}

function bulkOf(string $body, bool $keyed): Generator
{
    for ($i = 0; $i < MESSAGES; $i++) {
        yield $keyed ? new Message('keyed', $body, group: 'tenant-' . $i % 50, key: "order-$i") : new Message('plain', $body);
    }
}

function pushToRedis(Redis $redis, string $body): void
{
    for ($sent = 0; $sent < MESSAGES; $sent += 250) {
        $redis->pipeline();
        for ($i = 0; $i < 250; $i++) {
            $redis->rPush('plain', $body);
        }
        $redis->exec();
    }
}

function dispatchAll(): void
{
    for ($i = 0; $i < JOBS; $i++) {
        dispatch(new BenchJob($i));
    }
}

(require getcwd() . '/bootstrap/app.php')->make(Illuminate\Contracts\Console\Kernel::class)->bootstrap();
[$client, $redis, $body] = [new Client(), app('redis')->client(), str_repeat('x', 200)];
$cases = [
    'enqueueMany' => [cpuTime(...), MESSAGES, fn () => $client->enqueueMany(bulkOf($body, keyed: false))],
    'enqueueMany with groups and keys' => [cpuTime(...), MESSAGES, fn () => $client->enqueueMany(bulkOf($body, keyed: true))],
    'phpredis' => [cpuTime(...), MESSAGES, fn () => pushToRedis($redis, $body)],
    'dispatch in a transaction' => [elapsedTime(...), JOBS, fn () => DB::transaction(dispatchAll(...))],
    'dispatch' => [elapsedTime(...), JOBS, dispatchAll(...)],
    'Queue::bulk' => [elapsedTime(...), JOBS, fn () => Queue::bulk(array_map(fn (int $i) => new BenchJob($i), range(1, JOBS)))],
];

$times = [];
for ($round = 0; $round <= ROUNDS; $round++) {
    foreach ($cases = array_reverse($cases) as $name => [$clock, $jobs, $run]) {
        $start = $clock();
        $run();
        if ($round > 0) { // the first one warms up
            $times[$name][] = ($clock() - $start) / $jobs;
        }
    }
}
echo json_encode($times);
