<?php

namespace App;

/** Gives a job, listener, mailable or notification a group and a limit. */
trait Grouped
{
    public function messageGroup(mixed $event = null): mixed
    {
        return $event ?? QueueName::Mail;
    }

    public function messageGroupLimit(mixed $event = null): int|string
    {
        return $event === null ? 2 : 'ordered';
    }
}
