<?php

namespace App\Record;

use Illuminate\Bus\Batchable;
use Illuminate\Contracts\Queue\ShouldQueue;
use Illuminate\Foundation\Queue\Queueable;
use Illuminate\Queue\Middleware;
use RuntimeException;

final class Sync implements ShouldQueue
{
    use Batchable;
    use Queueable;

    public bool $deleteWhenMissingModels = true;

    public function __construct(public string $name, public ?Order $order = null, public ?int $retryUntil = null)
    {
    }

    public function middleware(): array
    {
        return [
            new Middleware\SkipIfBatchCancelled(),
            Middleware\Skip::when($this->name === 'needless'),
            (new Middleware\ThrottlesExceptions())
                ->when(fn (): bool => $this->name === 'discarded')
                ->deleteWhen(RuntimeException::class),
        ];
    }

    public function handle(): void
    {
        Attempt::work($this->name);
        match ($this->attempts() === 1 ? $this->name : null) {
            'retried', 'discarded' => throw new RuntimeException('busy'),
            'postponed' => $this->release(),
            'broken' => $this->fail(),
            'canceling' => $this->batch()->cancel(),
            'deleting' => $this->delete(),
            default => null,
        };
    }
}
