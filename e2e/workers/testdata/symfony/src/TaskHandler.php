<?php

namespace App;

use Qserver\Client;
use Qserver\Internal\Admin;
use Qserver\Signals;
use Qserver\Symfony\RunningJobs;
use Symfony\Component\Messenger\Attribute\AsMessageHandler;
use Symfony\Component\Messenger\Exception\UnrecoverableMessageHandlingException;

#[AsMessageHandler]
final class TaskHandler
{
    public function __construct(private readonly RunningJobs $jobs)
    {
    }

    public function __invoke(Task $task): void
    {
        $queue = getenv('LOCK_DSN') ? 'jobs' : 'json';
        if (str_contains($task->text, 'canceled')) {
            (new Client())->cancel($queue, $task->text, running: true);
        }
        if (str_ends_with($task->text, 'when lost')) { // the server ends the reservation, as a crash does
            (new Admin((new Client())->url))->act($queue, ['do' => 'release']);
        }
        if ($task->text === 'fail when replaced') {
            (new Client())->enqueue('jobs', 'newer', key: 'k');
        }
        while ($task->text === 'stop when canceled' && !$this->jobs->isLost($task)) {
            usleep(10_000);
        }
        if ($task->text === 'canceled for good') {
            throw new UnrecoverableMessageHandlingException();
        }

        if (getenv('BROKEN')) {
            throw new UnrecoverableMessageHandlingException('broken: ' . substr($task->text, 0, 20));
        }
        Signals::defer(fn () => runJob($task->text));
    }
}
