<?php

// Runs the file $TEST_PAGE as a web request.

/** Prints the local addresses of the persistent sockets that this request has used and left open. */
function printSockets(): void
{
    echo implode(' ', array_map(fn ($stream) => stream_socket_get_name($stream, false), get_resources('persistent stream')));
}

function client(?string $url = null): Qserver\Client
{
    require_once __DIR__ . '/vendor/autoload.php';
    return new Qserver\Client($url, persistent: true);
}

eval(file_get_contents(getenv('TEST_PAGE')));
