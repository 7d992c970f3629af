<?php

// Runs in the application of testdata/laravel. Without arguments this is the producer; with arguments, artisan.

use App\BenchJob;
use Illuminate\Support\Facades\Queue;

$url = getenv('BENCH_URL');
$_SERVER['QUEUE_CONNECTION'] = parse_url($url, PHP_URL_SCHEME);
$_SERVER['QSERVER_URL'] = $_SERVER['REDIS_URL'] = $url;
if ($argc > 1) {
    require getcwd() . '/artisan';
}

(require getcwd() . '/bootstrap/app.php')->make(Illuminate\Contracts\Console\Kernel::class)->bootstrap();
$n = (int) getenv('BENCH_JOBS');
dispatch(new BenchJob(0))->onQueue('jobs');
$start = hrtime(true);
for ($i = 1; $i <= $n; $i++) {
    dispatch(new BenchJob($i))->onQueue('jobs');
}
$middle = hrtime(true);
for ($jobs = []; $i <= 2 * $n; $i++) {
    $jobs[] = new BenchJob($i);
}
Queue::bulk($jobs, queue: 'jobs');
echo json_encode([
    'single' => ($middle - $start) / 1e9,
    'bulk' => (hrtime(true) - $middle) / 1e9,
    'versions' => 'Laravel ' . app()->version() . ', PHP ' . PHP_VERSION . ', phpredis ' . phpversion('redis'),
]), "\n";
