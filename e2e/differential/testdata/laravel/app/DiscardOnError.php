<?php

namespace App;

use Illuminate\Queue\Middleware\ThrottlesExceptions;

/** Laravel cannot serialize the middleware that this one wraps. */
final class DiscardOnError
{
    public function handle(object $job, \Closure $next): mixed
    {
        return (new ThrottlesExceptions())->deleteWhen(fn (): bool => true)->handle($job, $next);
    }
}
