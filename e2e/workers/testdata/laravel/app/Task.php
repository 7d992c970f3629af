<?php

namespace App;

use Illuminate\Bus\Queueable;
use Illuminate\Contracts\Queue\ShouldQueue;
use Illuminate\Foundation\Bus\Dispatchable;
use Illuminate\Queue\InteractsWithQueue;

final class Task implements ShouldQueue
{
    use Dispatchable;
    use InteractsWithQueue;
    use Queueable;

    public function __construct(public string $text, private ?string $group = null, public ?int $messageGroupLimit = null)
    {
    }

    public function messageGroup(): ?string
    {
        return $this->group;
    }

    public function handle(): void
    {
        runJob($this->text);
    }
}
