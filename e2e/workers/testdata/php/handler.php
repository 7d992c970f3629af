<?php

require __DIR__ . '/contract.php';

return function (Qserver\Job $job): void {
    runJob($job->body, json_encode([
        'queue' => $job->queue,
        'id' => $job->id,
        'attempt' => $job->attempt,
        'trace' => $job->trace,
        'error' => $job->previousError,
        'group' => $job->group,
        'key' => $job->key,
        'last_attempt' => $job->lastAttempt,
        'enqueued_ms' => (int) $job->enqueuedAt->format('Uv'),
    ]), $job);
    if (str_starts_with($job->body, 'never ')) {
        throw new Qserver\Exception\PermanentException(previous: new RuntimeException(substr($job->body, 6)));
    }
    if (str_starts_with($job->body, 'later ')) {
        throw new Qserver\Exception\RetryLaterException((float) substr($job->body, 6));
    }
    if (str_starts_with($job->body, 'cancel ')) {
        (new Qserver\Client(substr($job->body, 7)))->cancelBatch($job->batch);
        throw new RuntimeException('gave up');
    }
};
