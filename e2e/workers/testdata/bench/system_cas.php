<?php

// php system_cas.php URL prints the CPU time in microseconds to connect and enqueue one job.

namespace Qserver\Internal;

use Qserver\Client;

require __DIR__ . '/vendor/autoload.php';

/** @return array<string, string> the benchmark's paths, which pose as OpenSSL's built-in ones */
function openssl_get_cert_locations(): array
{
    return ['default_cert_file' => getenv('SSL_CERT_FILE'), 'default_cert_dir' => getenv('SSL_CERT_DIR')];
}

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
