<?php

namespace App;

use Illuminate\Contracts\Cache\Repository;
use Illuminate\Contracts\Queue\{ShouldBeEncrypted, ShouldBeUnique};
use Illuminate\Database\Eloquent\ModelNotFoundException;

/** A unique job whose lock needs a Redis that accepts writes. */
final class LockedScript extends Script implements ShouldBeEncrypted, ShouldBeUnique
{
    public static bool $lacksModel = false;

    public function __wakeup(): void
    {
        self::$lacksModel and throw new ModelNotFoundException();
    }

    public function uniqueVia(): Repository
    {
        app('redis')->set('key', 1);
        return app('cache.store');
    }
}
