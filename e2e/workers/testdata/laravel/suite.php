<?php

// Boots and discards applications as Laravel's TestCase does, and prints how many helper processes remain.

for ($i = 0; $i < 3; $i++) {
    $app = require __DIR__ . '/bootstrap/app.php';
    $app->make(Illuminate\Contracts\Console\Kernel::class)->bootstrap();
    dispatch(new App\Script('echo "job ";'));
    Illuminate\Support\Facades\Artisan::call('queue:work --sleep=0 ' . ($i === 1 ? '--max-jobs=1' : '--once'));
    $app->flush();
    Illuminate\Console\Application::forgetBootstrappers();
}
$titles = array_map(fn (string $file): string => trim((string) @file_get_contents($file)), glob('/proc/*/cmdline'));
echo count(array_keys($titles, 'qserver lease keeper of ' . getmypid())), ' helpers';
