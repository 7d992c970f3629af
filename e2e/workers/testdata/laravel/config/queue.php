<?php

return [
    'default' => env('QUEUE_CONNECTION'),
    'connections' => [
        // The package defines the connection "qserver".
        'custom' => [
            'driver' => 'qserver',
            'url' => env('QSERVER_URL'),
            'lease' => env('LEASE'),
            'block_for' => env('BLOCK_FOR'),
            'after_commit' => env('AFTER_COMMIT'),
            'defer_signals' => env('DEFER_SIGNALS'),
            'persistent' => env('PERSISTENT'),
        ],
        'second' => ['driver' => 'qserver', 'admin' => env('UNSET')],
        'elsewhere' => ['driver' => 'qserver', 'url' => '/no/such/socket'],
        'malformed' => ['driver' => 'qserver', 'url' => 'redis://'], // an error only when it is used
        'redis' => ['driver' => 'redis', 'connection' => 'default', 'queue' => 'default', 'retry_after' => 90],
        'database' => ['driver' => 'database', 'table' => 'jobs', 'queue' => 'default'],
    ],
    'batching' => ['database' => 'sqlite', 'table' => 'job_batches'],
    'failed' => ['driver' => env('QUEUE_FAILED_DRIVER'), 'database' => 'sqlite', 'table' => 'failed_jobs'],
];
