<?php

namespace App;

use Qserver\Signals;
use Symfony\Component\Messenger\Attribute\AsMessageHandler;
use Symfony\Component\Messenger\Handler\Acknowledger;
use Symfony\Component\Messenger\Handler\BatchHandlerInterface;
use Symfony\Component\Messenger\Handler\BatchHandlerTrait;

#[AsMessageHandler]
final class BatchTaskHandler implements BatchHandlerInterface
{
    use BatchHandlerTrait;

    public function __invoke(BatchTask $task, ?Acknowledger $ack = null): mixed
    {
        return $this->handle($task, $ack);
    }

    /** An exception leaves the rest of the batch unacknowledged. */
    private function process(array $jobs): void
    {
        foreach ($jobs as [$task, $ack]) {
            if ($task->text === 'nack and throw') {
                $ack->nack($error = new \RuntimeException());
                throw $error;
            }
            Signals::defer(fn () => runJob($task->text));
            $ack->ack();
        }
    }
}
