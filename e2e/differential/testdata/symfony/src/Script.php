<?php

namespace App;

use Doctrine\DBAL\Connection;
use Psr\Container\ContainerInterface;
use Symfony\Component\Console\Input\ArrayInput;
use Symfony\Component\Console\Output\NullOutput;
use Symfony\Component\Lock\LockFactory;
use Symfony\Component\Messenger\Attribute\AsMessageHandler;
use Symfony\Component\Messenger\Command\StopWorkersCommand;
use Symfony\Component\Messenger\MessageBusInterface;
use Symfony\Component\Messenger\Stamp\StampInterface;
use Symfony\Component\Messenger\Stamp\TransportNamesStamp;

/** Evaluates the scenarios' code, which can use the private methods. */
#[AsMessageHandler]
final class Script
{
    public function __construct(
        private readonly MessageBusInterface $bus,
        private readonly ContainerInterface $transports,
        private readonly StopWorkersCommand $stop,
        private readonly Connection $database,
        private readonly LockFactory $locks,
    ) {
    }

    public function __invoke(Task $task): void
    {
        note($task->name);
        $this->run($task->code);
    }

    #[AsMessageHandler]
    public function mail(Event $event): void
    {
        note("$event->name mailed");
    }

    #[AsMessageHandler]
    public function record(Event $event): void
    {
        $this(new Task($event->name, $event->code));
    }

    public function run(string $code): void
    {
        eval('use App\{BatchTask, Event, Task}; use Symfony\Component\Messenger\{Exception as Errors, Stamp}; ' . $code);
    }

    private function send(object $message, string $transport = 'async', StampInterface ...$stamps): void
    {
        $this->bus->dispatch($message, [new TransportNamesStamp([$transport]), ...$stamps]);
    }

    private function backlog(string $transport = 'async'): void
    {
        for ($i = 0; $i < 20; $i++) {
            $this->send(new Task('backlog'), $transport);
        }
    }

    private function stopWorkers(): void
    {
        $this->stop->run(new ArrayInput([]), new NullOutput());
    }

    private function noteState(): void
    {
        $count = fn (string $name): int => $this->transports->get($name)->getMessageCount();
        $left = array_sum(array_map($count, ['async', 'high', 'limited', 'plain']));
        note("$left left, {$count('failed')} in the failure transport");
    }
}
