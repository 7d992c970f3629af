<?php

// The blog's loop on numbered jobs, of which every twentieth throws: php blog_failing.php PORT [PAUSE]
// In the middle of job number PAUSE, it waits until its standard input closes.
$memcached = new Memcached();
$memcached->setOption(Memcached::OPT_POLL_TIMEOUT, 60000);
$memcached->addServer('127.0.0.1', (int) $argv[1]);
while (true) {
    $job = $memcached->get('testkey');
    if (!$job) {
        usleep(100_000);
        continue;
    }
    try {
        if ($job === ($argv[2] ?? null)) {
            echo "paused\n";
            stream_get_contents(STDIN);
        }
        if ($job % 20 === 0) {
            throw new Exception("failed $job");
        }
        echo "done $job\n";
        $memcached->delete('testkey');
    } catch (Exception $e) {
        echo $e->getMessage(), "\n";
    }
}
