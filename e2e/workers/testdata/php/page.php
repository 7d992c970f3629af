<?php

// Runs the file $TEST_PAGE as a web request.

/** Prints the local addresses of the persistent sockets that this request has used and left open. */
function printSockets(): void
{
    echo implode(' ', array_map(fn ($stream) => stream_socket_get_name($stream, false), get_resources('persistent stream')));
}

/** Replaces the time after which a client turns to another server. Call it before the request's first client(). */
function setShortTimeout(int $seconds): void
{
    $source = file_get_contents(__DIR__ . '/vendor/qserver/qserver/src/Internal/Socket.php');
    $source = preg_replace('/const SHORT_TIMEOUT = \K[\d.]+/', "$seconds.0", $source, count: $count);
    $count === 1 or throw new LogicException('Socket.php does not define SHORT_TIMEOUT');
    eval(substr($source, strlen('<?php')));
}

function client(?string $url = null): Qserver\Client
{
    require_once __DIR__ . '/vendor/autoload.php';
    return new Qserver\Client($url, persistent: true);
}

eval(file_get_contents(getenv('TEST_PAGE')));
