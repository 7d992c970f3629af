<?php

namespace App;

use Symfony\Component\Messenger\Attribute\AsMessageHandler;
use Symfony\Component\Messenger\Exception\UnrecoverableMessageHandlingException;
use Symfony\Component\Messenger\Handler\Acknowledger;
use Symfony\Component\Messenger\Handler\BatchHandlerInterface;
use Symfony\Component\Messenger\Handler\BatchHandlerTrait;

#[AsMessageHandler]
final class BatchHandler implements BatchHandlerInterface
{
    use BatchHandlerTrait;

    public function __construct(private readonly Script $script)
    {
    }

    public function __invoke(BatchTask $task, ?Acknowledger $ack = null): mixed
    {
        return $this->handle($task, $ack);
    }

    private function process(array $jobs): void
    {
        foreach ($jobs as [$task, $ack]) {
            note($task->name);
            try {
                $this->script->run($task->code);
            } catch (\Exception $error) {
                $ack->nack($error);
                continue;
            }
            $task->name === 'bad' ? $ack->nack(new UnrecoverableMessageHandlingException()) : $ack->ack();
        }
    }
}
