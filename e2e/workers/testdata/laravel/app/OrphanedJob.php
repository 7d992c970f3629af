<?php

namespace App;

use Illuminate\Contracts\Queue\{ShouldBeUnique, ShouldQueue};
use Illuminate\Database\Eloquent\ModelNotFoundException;

/** A unique job whose model has been deleted. */
final class OrphanedJob implements ShouldBeUnique, ShouldQueue
{
    use \Illuminate\Bus\Queueable;

    public bool $deleteWhenMissingModels = true;

    public function __wakeup(): void
    {
        throw new ModelNotFoundException();
    }
}
