<?php

namespace App;

use Illuminate\Contracts\Queue\ShouldQueue;

final class GroupedListener implements ShouldQueue
{
    use Grouped;

    public function handle(): void
    {
    }
}
