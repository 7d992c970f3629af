<?php

namespace App;

use Illuminate\Bus\Queueable;
use Illuminate\Contracts\Queue\ShouldQueue;

final class GroupedNotification extends \Illuminate\Notifications\Notification implements ShouldQueue
{
    use Grouped;
    use Queueable;

    public function via(): array
    {
        return ['mail'];
    }
}
