<?php

namespace App\Record;

use Illuminate\Contracts\Queue\ShouldQueue;
use Illuminate\Foundation\Queue\Queueable;
use Illuminate\Mail\Mailable;
use Illuminate\Notifications\AnonymousNotifiable;
use Illuminate\Notifications\Notification;

final class Shipped extends Notification implements ShouldQueue
{
    use Queueable;

    public function via(): array
    {
        return ['mail'];
    }

    public function toMail(AnonymousNotifiable $customer): Mailable
    {
        return (new Receipt())->html('Shipped')->to($customer->routes['mail']);
    }
}
