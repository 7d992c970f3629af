<?php

namespace App;

final class InterruptibleScript extends Script implements \Illuminate\Contracts\Queue\Interruptible
{
    public function interrupted(int $signal): void
    {
        note('interrupted');
    }
}
