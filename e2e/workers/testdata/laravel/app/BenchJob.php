<?php

namespace App;

use Illuminate\Bus\Queueable;
use Illuminate\Contracts\Queue\ShouldQueue;
use Illuminate\Queue\InteractsWithQueue;

final class BenchJob implements ShouldQueue
{
    use InteractsWithQueue;
    use Queueable;

    public function __construct(public int $number)
    {
    }

    public function handle(): void
    {
        file_put_contents(getenv('BENCH_LOG'), sprintf("%9d %17.6F\n", $this->number, microtime(true)), FILE_APPEND);
        if (getenv('BENCH_HANG')) {
            sleep(600);
        }
    }
}
