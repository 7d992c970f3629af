<?php

namespace App;

/** A job whose messageGroup members have nothing to do with the queue. */
final class Announcement
{
    public function __construct(public mixed $messageGroup)
    {
    }

    public function handle(): void
    {
        $this->messageGroup();
    }

    private function messageGroup(): string
    {
        return 'private';
    }
}
