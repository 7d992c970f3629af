<?php

require __DIR__ . '/vendor/autoload.php';
require __DIR__ . '/contract.php';

$client = new Qserver\Client($argv[1]);
serveRequests(function (string $queue, array $bodies, array $options, bool $bulk) use ($client): array {
    if (isset($options['cancel'])) {
        return [$client->cancel($queue, $options['key'])];
    }
    if (isset($options['cancel_batch'])) {
        $client->cancelBatch($options['batch']);
        return [];
    }
    if (isset($options['batch_info'])) {
        $status = $client->batchInfo($options['batch']);
        return [$status->state, $status->canceled];
    }
    if (isset($options['at'])) {
        $options['at'] = new DateTimeImmutable("@$options[at]");
    }
    $unique = $options['unique'] ?? false;
    unset($options['unique']);
    if ($bulk) {
        $messages = array_map(fn ($body) => new Qserver\Message($queue, $body, ...$options), $bodies);
        return $unique ? $client->addMany($messages) : $client->enqueueMany($messages);
    }
    return [($unique ? $client->add(...) : $client->enqueue(...))($queue, $bodies[0], ...$options)];
});
