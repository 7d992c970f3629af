<?php

namespace App;

use Qserver\Signals;
use Symfony\Component\Messenger\Attribute\AsMessageHandler;
use Symfony\Component\Messenger\Exception\UnrecoverableMessageHandlingException;

#[AsMessageHandler]
final class TaskHandler
{
    public function __invoke(Task $task): void
    {
        if (getenv('BROKEN')) {
            throw new UnrecoverableMessageHandlingException('broken: ' . substr($task->text, 0, 20));
        }
        Signals::defer(fn () => runJob($task->text));
    }
}
