<?php

namespace App;

use Illuminate\Bus\Queueable;
use Illuminate\Contracts\Queue\ShouldQueue;

final class GroupedMail extends \Illuminate\Mail\Mailable implements ShouldQueue
{
    use Grouped;
    use Queueable;
}
