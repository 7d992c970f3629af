<?php

namespace App\Record;

use Illuminate\Contracts\Queue\ShouldQueue;

final class BookPayment implements ShouldQueue
{
    public function handle(Paid $event): void
    {
        Attempt::work($event->customer);
    }
}
