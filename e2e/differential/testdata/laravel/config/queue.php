<?php

return [
    'default' => env('TEST_BACKEND'),
    'connections' => [
        'qserver' => [
            'driver' => 'qserver',
            'url' => env('TEST_URL'),
            'block_for' => env('BLOCK_FOR'),
            ...(env('WAIT_FOR_STORES') === null ? [] : ['wait_for_stores' => env('WAIT_FOR_STORES')]),
        ],
        'database' => ['driver' => 'database', 'table' => 'jobs', 'queue' => 'default', 'retry_after' => 600],
        'redis' => ['driver' => 'redis', 'queue' => 'default', 'retry_after' => (int) env('RETRY_AFTER', 600)],
        'sync' => ['driver' => 'sync'],
        'failover' => ['driver' => 'failover', 'connections' => [env('TEST_BACKEND'), 'sync']],
    ],
    'batching' => ['database' => 'sqlite', 'table' => 'job_batches'],
    'failed' => ['driver' => 'database-uuids', 'database' => null, 'table' => 'failed_jobs'],
];
