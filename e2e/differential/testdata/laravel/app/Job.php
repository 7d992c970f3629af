<?php

namespace App;

use Illuminate\Bus\Batchable;
use Illuminate\Contracts\Queue\ShouldQueue;
use Illuminate\Foundation\Queue\Queueable;
use Throwable;

/** A job that notes its name and attempt, and then evaluates PHP code. */
class Job implements ShouldQueue
{
    use Batchable;
    use Queueable;

    public function __construct(
        public string $name,
        public string $code = '',
        public ?int $tries = null,
        public int|array|null $backoff = null,
        public ?int $timeout = null,
        public bool $failOnTimeout = false,
        public ?int $maxExceptions = null,
        public ?int $retryUntil = null,
        public bool $shouldBeEncrypted = false,
        public string $onFailure = '',
    ) {
    }

    public function handle(): void
    {
        note("$this->name {$this->attempts()}");
        eval(IMPORTS . $this->code);
    }

    public function failed(?Throwable $error): void
    {
        eval(IMPORTS . $this->onFailure);
        note("$this->name failed: " . class_basename($error ?? 'no reason'));
    }
}
