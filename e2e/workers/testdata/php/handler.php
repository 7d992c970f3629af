<?php

require __DIR__ . '/contract.php';

return fn (Qserver\Job $job) => runJob($job->body, json_encode([
    'queue' => $job->queue,
    'id' => $job->id,
    'attempt' => $job->attempt,
    'trace' => $job->trace,
    'error' => $job->previousError,
    'group' => $job->group,
    'key' => $job->key,
]));
