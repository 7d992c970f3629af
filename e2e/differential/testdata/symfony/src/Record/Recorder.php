<?php

namespace App\Record;

use Symfony\Component\EventDispatcher\EventDispatcher;
use Symfony\Component\Messenger\Event;
use Symfony\Component\Messenger\Stamp\TransportMessageIdStamp;
use WeakMap;

/** Notes each attempt after its ack, so that its interval contains the run time. */
final class Recorder
{
    private WeakMap $attempts;
    /** @var list<array{Attempt, ?string}> */
    private array $ended = [];
    private bool $rateLimited = false;

    public function __construct(EventDispatcher $events)
    {
        $this->attempts = new WeakMap();
        $events->addListener(Event\WorkerRateLimitedEvent::class, fn () => $this->rateLimited = true);
        $events->addListener(Event\WorkerMessageReceivedEvent::class, $this->onReceived(...));
        $events->addListener(Event\WorkerMessageHandledEvent::class, fn (object $event) => $this->end($event, null));
        $events->addListener(
            Event\WorkerMessageFailedEvent::class,
            fn (object $event) => $this->end($event, $event->willRetry() ? 'handled' : 'dead'),
        );
        $events->addListener(Event\WorkerRunningEvent::class, $this->onRunning(...));
    }

    private function onReceived(Event\WorkerMessageReceivedEvent $event): void
    {
        $message = $event->getEnvelope()->getMessage();
        $id = $event->getEnvelope()->last(TransportMessageIdStamp::class)->getId();
        Attempt::$current = new Attempt($id, $message::class);
        $this->attempts[$message] = Attempt::$current;
    }

    private function end(Event\AbstractWorkerMessageEvent $event, ?string $outcome): void
    {
        $this->ended[] = [$this->attempts[$event->getEnvelope()->getMessage()], $outcome];
    }

    private function onRunning(): void
    {
        foreach (array_splice($this->ended, 0) as [$attempt, $outcome]) {
            $attempt->note($outcome, bounded: $this->rateLimited);
        }
        $this->rateLimited = false;
    }
}
