<?php

namespace App;

use Illuminate\Support\Facades\Queue;

final class Kernel extends \Illuminate\Foundation\Console\Kernel
{
    protected function commands(): void
    {
        $this->command('app:produce', function (): void {
            serveRequests(function (string $queue, array $bodies, array $options, bool $bulk): array {
                $group = [$options['group'] ?? null, $options['groupLimit'] ?? null];
                if ($bulk) {
                    Queue::bulk(array_map(fn (string $body) => new Task($body, ...$group), $bodies), queue: $queue);
                } else {
                    Task::dispatch($bodies[0], ...$group)->onQueue($queue)->delay($options['delay'] ?? null);
                }
                return [];
            });
        });
        $this->command('app:test {case}', function (string $case): void {
            require base_path('driver_test.php');
        });
    }
}
