<?php

// A worker in PHP: php worker.php QUEUE HANDLER.php
//
// HANDLER.php defines function work($job), which gets the value as ext-memcached would decode it, and throws if the job
// failed. docs/workers.md lists the environment variables. It uses the package in this checkout, or else Composer's.

if ($argc !== 3) {
    fwrite(STDERR, "usage: php worker.php QUEUE HANDLER.php\n");
    exit(64);
}
[, $name, $handler] = $argv;
$stop = false; // the handler may set this global

(static function (string ...$loaders): void {
    foreach (array_filter($loaders, is_file(...)) as $loader) {
        class_exists(Qserver\Worker::class) or require $loader;
    }
})(__DIR__ . '/../../clients/php/autoload.php', __DIR__ . '/vendor/autoload.php', './vendor/autoload.php');
require $handler;
if (!class_exists(Qserver\Worker::class)) {
    fwrite(STDERR, "worker.php: install the PHP package as clients/php/README.md describes\n");
    exit(1);
}

(static function (string $queue): void {
    $env = array_diff(getenv(), ['']);
    $server = $env['SERVER'] ?? '127.0.0.1:11211';
    $login = rawurlencode($env['SERVER_USER'] ?? '') . ':' . rawurlencode($env['SERVER_PASSWORD'] ?? '');
    $url = (isset($env['SERVER_USER']) ? "$login@" : '')
        . ($server[0] === '/' ? rawurlencode($server) : $server)
        . (isset($env['SERVER_CA']) ? '?ca=' . rawurlencode($env['SERVER_CA']) : '');
    try {
        $worker = new Qserver\Worker(
            new Qserver\Client(isset($env['SERVER']) ? $url : $env['QSERVER_URL'] ?? $url),
            explode('/or=', $queue),
            lease: (int) getenv('LEASE') ?: 30,
            backoff: isset($env['BACKOFF']) ? (float) $env['BACKOFF'] : null,
        );
        $worker->runInProcess(
            static fn (Qserver\Job $job): mixed => work(Qserver\MemcachedValue::decode($job)),
            static fn (): bool => $GLOBALS['stop'] === true,
            untilIsFlag: true,
        );
    } catch (Qserver\Exception\QserverException | InvalidArgumentException $error) {
        fwrite(STDERR, "worker.php: {$error->getMessage()}\n");
        exit(1);
    }
})($argv[1]);
