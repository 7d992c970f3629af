<?php

// The PHP applications' side of the contract in doc.go.

function note(string $event): void
{
    file_put_contents(getenv('TEST_LOG'), "$event\n", FILE_APPEND);
}

function open(string $gate): void
{
    touch(getenv('TEST_DIR') . "/$gate");
}

function isOpen(string $gate): bool
{
    return file_exists(getenv('TEST_DIR') . "/$gate");
}

function gate(string $gate): void
{
    while (!isOpen($gate)) {
        usleep(10_000);
    }
}

/** Lets the scenario act while a Redis worker sleeps between two polls. A qserver worker long-polls instead. */
function holdIdleRedisWorker(): void
{
    if (getenv('TEST_BACKEND') === 'redis') {
        open('idle');
        gate('awake');
    }
}

/** Stops two child processes with SIGTERM, and notes which signal ended them. */
function stopChildren(): void
{
    $process = new Symfony\Component\Process\Process([PHP_BINARY, '-r', 'echo "ready"; sleep(100);']);
    $process->start();
    $process->waitUntil(fn (): bool => true);
    $process->stop(20);
    note("Process::stop sent {$process->getTermSignal()}");

    $child = proc_open([PHP_BINARY, '-r', 'echo "ready\n"; sleep(20);'], [1 => ['pipe', 'w']], $pipes);
    fgets($pipes[1]);
    proc_terminate($child);
    note('proc_terminate sent ' . proc_close($child));
}

/** Forks a child, waits for it by its ID, and notes whether a further wait would block. */
function forkAndWait(): void
{
    $child = pcntl_fork();
    $child === 0 ? exit(7) : pcntl_waitpid($child, $status);
    note('the child exited with ' . pcntl_wexitstatus($status));
    // If this machine's process 1 reaps no orphans, the helper process remains a child.
    $none = pcntl_wait($status, WNOHANG) === -1 || Qserver\Internal\Process::hasManyZombies(1);
    note($none ? 'no child is left' : 'a child is left');
}
