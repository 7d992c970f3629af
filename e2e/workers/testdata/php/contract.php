<?php

// The handler's and the producer's side of the contract in doc.go.

function runJob(string $body, string $details = '', ?Qserver\Job $job = null): void
{
    $hash = hash('sha256', $body);
    file_put_contents(getenv('TEST_LOG'), rtrim("start $hash $details") . "\n", FILE_APPEND);
    while (str_starts_with($body, 'wait ') && !file_exists(substr($body, 5))) {
        time_nanosleep(0, 50_000_000) === true or throw new RuntimeException('the sleep was interrupted');
    }
    if (str_starts_with($body, 'stop ')) {
        while (!$job->isLost()) {
            usleep(20_000);
        }
        file_put_contents(getenv('TEST_LOG'), "signaled $hash\n", FILE_APPEND);
        match ($body) {
            'stop raise' => throw new RuntimeException('stopped'),
            'stop ignore' => sleep(3600),
            'stop return' => null,
        };
    }
    if (str_starts_with($body, 'fail ')) {
        throw new RuntimeException(substr($body, 5));
    }
    if (str_starts_with($body, 'signal ')) {
        file_put_contents(getenv('TEST_LOG'), "$body " . getmypid() . "\n", FILE_APPEND);
        posix_kill(getmypid(), (int) substr($body, 7));
    }
    if (str_starts_with($body, 'exit')) {
        exit(0);
    }
    file_put_contents(getenv('TEST_LOG'), "end $hash\n", FILE_APPEND);
}

function serveRequests(Closure $enqueue): void
{
    while ($line = fgets(STDIN)) {
        $request = json_decode($line, true);
        $bodies = array_map(base64_decode(...), $request['bodies']);
        if (isset($request['options']['group_limit'])) {
            $request['options']['groupLimit'] = $request['options']['group_limit'];
            unset($request['options']['group_limit']);
        }
        try {
            $response = ['ids' => $enqueue($request['queue'], $bodies, $request['options'] ?? [], $request['bulk'])];
        } catch (Exception $error) {
            $response = ['error' => $error::class . ": {$error->getMessage()}"];
        }
        echo json_encode($response, JSON_INVALID_UTF8_SUBSTITUTE), "\n";
    }
}
