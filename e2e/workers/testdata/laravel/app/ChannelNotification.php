<?php

namespace App;

use Illuminate\Bus\Queueable;
use Illuminate\Contracts\Queue\ShouldQueue;

final class ChannelNotification extends \Illuminate\Notifications\Notification implements ShouldQueue
{
    use Grouped;
    use Queueable;

    public function via(): array
    {
        return ['mail', 'broadcast'];
    }

    public function withMessageGroups(object $notifiable, string $channel): ?string
    {
        return $channel === 'mail' ? 'letters' : null;
    }
}
