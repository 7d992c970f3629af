<?php

return [
    'default' => env('CACHE_STORE', 'file'),
    'stores' => [
        'file' => ['driver' => 'file', 'path' => env('TEST_DIR') . '/cache'],
        'redis' => ['driver' => 'redis'],
    ],
];
