<?php

// For the code that the scenarios pass to the application.

use App\Job;
use Illuminate\Support\Facades\{DB, Queue};

const IMPORTS = 'use App\Job; use Illuminate\Cache\RateLimiting\Limit; '
    . 'use Illuminate\Queue\{Events, Middleware, Worker}; '
    . 'use Illuminate\Support\Facades\{Artisan, Bus, DB, Event, Queue, RateLimiter}; ';

/** Enqueues 20 jobs, of which the last evaluates $code. */
function backlog(string $code = ''): void
{
    Queue::bulk([...array_fill(0, 19, new Job('backlog')), new Job('backlog', $code)]);
}

function jobsLeft(): int
{
    return Queue::size() + Queue::size('high');
}

function noteState(): void
{
    note(sprintf('%d left, %d in failed_jobs', jobsLeft(), DB::table('failed_jobs')->count()));
}

function createTables(): void
{
    touch(getenv('TEST_DIR') . '/database');
    DB::connection('sqlite')->unprepared('
        create table if not exists failed_jobs (id integer primary key, uuid unique, connection, queue, payload,
            exception, failed_at);
        create table if not exists job_batches (id primary key, name, total_jobs, pending_jobs, failed_jobs,
            failed_job_ids, options, cancelled_at, created_at, finished_at)
    ');
}
