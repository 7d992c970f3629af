<?php

// Stands in for Horizon, which Debian does not package. These classes take the arguments that Horizon's do.
// phpcs:disable PSR1.Classes.ClassDeclaration.MultipleClasses

namespace Laravel\Horizon {
    final class AutoScaler
    {
        public function sizes(string ...$queues): array
        {
            return collect($queues)->map(fn (string $name) => app('queue')->connection()->readyNow($name))->all();
        }
    }

    final class Stopwatch
    {
        public array $timers = [];

        public function forget(string $key): void
        {
            unset($this->timers[$key]);
        }
    }

    final class JobPayload
    {
        public function __construct(public string $value)
        {
        }

        public function prepare(?object $job): self
        {
            $tags = $job === null ? ['silenced' => false] : ['silenced' => true, 'tags' => [$job::class]];
            return new self(json_encode($tags + json_decode($this->value, true)));
        }
    }
}

namespace Laravel\Horizon\Events {
    abstract class Event
    {
        public array $payload;
        public string $connection;
        public string $queue;

        public function __construct(string $payload, public int $delay = 0)
        {
            $this->payload = json_decode($payload, true);
        }

        public function connection(string $name): static
        {
            $this->connection = $name;
            return $this;
        }

        public function queue(string $name): static
        {
            $this->queue = $name;
            return $this;
        }

        public function describe(): string
        {
            $detail = $this instanceof JobPushed ? "$this->connection:$this->queue" : $this->payload['attempts'];
            return substr(class_basename($this), strlen('Job')) . " $detail";
        }
    }

    final class JobPushed extends Event
    {
    }

    final class JobReserved extends Event
    {
    }

    final class JobReleased extends Event
    {
    }

    final class JobDeleted extends Event
    {
        public function __construct(public object $job, string $payload)
        {
            parent::__construct($payload);
        }
    }

    final class JobFailed extends Event
    {
        public function __construct(public \Throwable $error, public object $job, string $payload)
        {
            parent::__construct($payload);
        }
    }
}
