<?php

namespace App;

/** Stands for a middleware that wraps its job in a transaction. */
final class CommitToRedis
{
    public function handle(object $job, \Closure $next): void
    {
        $next($job);
        app('redis')->set('key', 1);
    }
}
