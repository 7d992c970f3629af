<?php

return [
    'default' => 'sqlite',
    'connections' => [
        'sqlite' => ['driver' => 'sqlite', 'database' => env('TEST_DIR') . '/database', 'synchronous' => 'off'],
    ],
    'redis' => ['client' => 'phpredis', 'default' => ['url' => env('REDIS_URL', env('TEST_URL'))]],
];
