<?php

namespace App;

use Illuminate\Contracts\Queue\{ShouldBeUnique, ShouldQueue};

final class UniqueListener implements ShouldBeUnique, ShouldQueue
{
    public function handle(): void
    {
    }
}
