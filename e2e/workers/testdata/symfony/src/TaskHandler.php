<?php

namespace App;

use Qserver\Signals;
use Symfony\Component\Messenger\Attribute\AsMessageHandler;

#[AsMessageHandler]
final class TaskHandler
{
    public function __invoke(Task $task): void
    {
        Signals::defer(fn () => runJob($task->text));
    }
}
