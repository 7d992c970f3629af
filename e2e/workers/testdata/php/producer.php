<?php

require __DIR__ . '/vendor/autoload.php';
require __DIR__ . '/contract.php';

$client = new Qserver\Client($argv[1]);
serveRequests(fn (string $queue, array $bodies, array $options, bool $bulk): array => $bulk
    ? $client->enqueueMany(array_map(fn ($body) => new Qserver\Message($queue, $body, ...$options), $bodies))
    : [$client->enqueue($queue, $bodies[0], ...$options)]);
