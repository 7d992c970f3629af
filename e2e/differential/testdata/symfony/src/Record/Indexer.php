<?php

namespace App\Record;

use Symfony\Component\Messenger\Handler;

final class Indexer implements Handler\BatchHandlerInterface
{
    use Handler\BatchHandlerTrait;

    public function __invoke(Index $message, ?Handler\Acknowledger $ack = null): mixed
    {
        Attempt::work($message->product);
        return $this->handle($message, $ack);
    }

    private function getBatchSize(): int
    {
        return 2;
    }

    private function process(array $jobs): void
    {
        foreach ($jobs as [, $ack]) {
            $ack->ack();
        }
    }
}
