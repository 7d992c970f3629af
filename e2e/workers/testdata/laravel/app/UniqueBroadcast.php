<?php

namespace App;

use Illuminate\Contracts\Broadcasting\{ShouldBeUnique, ShouldBroadcast};

final class UniqueBroadcast implements ShouldBeUnique, ShouldBroadcast
{
    public function broadcastOn(): array
    {
        return [];
    }
}
