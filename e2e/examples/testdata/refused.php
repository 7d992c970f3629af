<?php

// php refused.php text|binary|Memcache: see refusals_shown_test.go.

while ($line = fgets(STDIN)) {
    [$port, $call, $key, $size, $user, $password] = explode(' ', trim($line)) + [4 => null, null];
    $body = str_repeat('x', (int) $size);
    if ($argv[1] === 'Memcache') {
        $queue = new Memcache();
        @$queue->connect('127.0.0.1', (int) $port, 60); // it sets a deprecated dynamic property
        error_clear_last();
        $result = $call === 'get' ? @$queue->get($key) : @$queue->set($key, $body);
        echo $result ? 'ok' : strtr(error_get_last()['message'] ?? 'nothing', "\r\n", '  '), "\n";
        continue;
    }

    $queue = new Memcached();
    $queue->setOption(Memcached::OPT_POLL_TIMEOUT, 60000);
    $queue->setOption(Memcached::OPT_COMPRESSION, false);
    $queue->setOption(Memcached::OPT_BINARY_PROTOCOL, $argv[1] === 'binary');
    if ($user !== null) {
        $queue->setSaslAuthData($user, $password);
    }
    $queue->addServer('127.0.0.1', (int) $port);
    $result = $call === 'get' ? $queue->get($key) : $queue->set($key, $body);
    echo $result ? 'ok' : $queue->getResultMessage(), "\n";
}
