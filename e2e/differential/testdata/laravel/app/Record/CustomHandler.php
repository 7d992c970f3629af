<?php

namespace App\Record;

use Illuminate\Contracts\Queue\Job;

/** Runs without Laravel's CallQueuedHandler. */
final class CustomHandler
{
    public function fire(Job $job, array $data): void
    {
        Attempt::work($data['name']);
        $job->delete();
    }
}
