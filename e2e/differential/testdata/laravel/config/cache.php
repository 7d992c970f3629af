<?php

return [
    'default' => env('CACHE_STORE', 'file'),
    'stores' => [
        'file' => ['driver' => 'file', 'path' => env('TEST_DIR') . '/cache'],
        'database' => ['driver' => 'database', 'table' => 'cache'],
        'redis' => ['driver' => 'redis'],
    ],
];
