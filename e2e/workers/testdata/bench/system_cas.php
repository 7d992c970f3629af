<?php

// php system_cas.php URL prints the CPU time in microseconds to connect and enqueue one job.

use Qserver\Client;

require __DIR__ . '/vendor/autoload.php';

function cpuTime(): int
{
    $used = getrusage();
    $seconds = $used['ru_utime.tv_sec'] + $used['ru_stime.tv_sec'];
    return $seconds * 1_000_000 + $used['ru_utime.tv_usec'] + $used['ru_stime.tv_usec'];
}

$enqueue = static fn () => (new Client($argv[1], persistent: false))->enqueue('jobs', 'job');
$enqueue(); // loads the classes

$start = cpuTime();
for ($count = 0; $count < 50; $count++) {
    $enqueue();
}
echo intdiv(cpuTime() - $start, $count);
