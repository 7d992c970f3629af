<?php

namespace App;

use Illuminate\Bus\Batchable;
use Illuminate\Bus\Queueable;
use Illuminate\Contracts\Queue\ShouldQueue;
use Illuminate\Queue\InteractsWithQueue;

/** A job that evaluates PHP code. */
class Script implements ShouldQueue
{
    use Batchable;
    use InteractsWithQueue;
    use Queueable;

    public ?int $retryUntil;

    public function __construct(
        public string $code = '',
        public string $onFailure = '',
        public ?int $tries = null,
        public ?int $backoff = null,
        public ?int $timeout = null,
        public ?int $maxExceptions = null,
    ) {
    }

    public function handle(): void
    {
        eval($this->code);
    }

    public function failed(): void
    {
        eval($this->onFailure);
    }
}
