<?php

namespace App;

use Symfony\Component\Cache\Adapter\AdapterInterface;
use Symfony\Component\Cache\Adapter\RedisAdapter;

/** Moves the restart signal to the Redis in CACHE_DSN, if that is set. All scenarios share one compiled container. */
final class RestartPool
{
    public static function create(AdapterInterface $default): AdapterInterface
    {
        $dsn = getenv('CACHE_DSN');
        return $dsn ? new RedisAdapter(RedisAdapter::createConnection($dsn, ['lazy' => true])) : $default;
    }
}
