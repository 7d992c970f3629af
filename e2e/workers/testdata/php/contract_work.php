<?php

// A handler for scripts/clients/worker.php that runs the jobs of the conformance suite.

function work(string $job): void
{
    require_once __DIR__ . '/contract.php';
    runJob($job, '{}');
}
