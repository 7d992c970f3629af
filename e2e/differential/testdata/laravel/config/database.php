<?php

return [
    'default' => env('TEST_POSTGRES') ? 'pgsql' : 'sqlite',
    'connections' => [
        'sqlite' => ['driver' => 'sqlite', 'database' => env('TEST_DIR') . '/database', 'synchronous' => 'off'],
        'pgsql' => [
            'driver' => 'pgsql',
            'host' => env('TEST_POSTGRES'),
            'database' => 'app',
            'username' => 'app',
            'password' => 'old',
        ],
    ],
    'redis' => ['client' => 'phpredis', 'default' => ['url' => env('TEST_REDIS', env('TEST_URL'))]],
];
