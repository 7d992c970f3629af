<?php

// The jobs of record_test.go.

namespace App\Record;

use Illuminate\Mail\Events\MessageSent;
use Illuminate\Notifications\AnonymousNotifiable;
use Illuminate\Queue\Events;
use Illuminate\Queue\WorkerOptions;
use Illuminate\Support\Facades\Bus;
use Illuminate\Support\Facades\DB;
use Illuminate\Support\Facades\Event;
use Illuminate\Support\Facades\Mail;

require __DIR__ . '/Attempt.php';

config([
    'mail' => [
        'default' => 'array',
        'mailers' => ['array' => ['transport' => 'array']],
        'from' => ['address' => 'shop@example.com', 'name' => 'Shop'],
    ],
    'view' => ['paths' => [], 'compiled' => getenv('TEST_DIR')],
]);
Event::listen(Paid::class, BookPayment::class);
Event::listen(fn (MessageSent $event) => Attempt::work($event->message->getTo()[0]->getAddress()));
Event::listen(function (Events\JobProcessing $event): void {
    Attempt::$current = new Attempt((int) $event->job->getJobId(), $event->job->resolveName());
    if (str_contains($event->job->getRawBody(), 'vetoed')) {
        $event->job->delete();
    }
});
Event::listen(fn (Events\JobAttempted $event) => Attempt::$current->note(match (true) {
    $event->job->hasFailed(), Attempt::$current->values === ['discarded'] => 'handled',
    !$event->successful() => 'failed',
    $event->job->isReleased() => 'released',
    default => null,
}));

$html = str_repeat('<p>Thank you for your order.</p>', 100);
Mail::to('dora@example.com')->queue((new Receipt())->html($html));
(new AnonymousNotifiable())->route('mail', "o'neil@example.com")->notify(new Shipped());
event(new Paid($html, '山田'));
Bus::chain([new Sync('first'), new Sync('second')])->dispatch();
Bus::batch([new Sync('canceling'), new Sync('canceled')])->dispatch();
foreach (['retried', 'postponed', 'broken', 'deleting', 'discarded', 'needless', 'vetoed'] as $name) {
    dispatch(new Sync($name));
}
app('queue')->push(CustomHandler::class, ['name' => 'custom']);
dispatch(new Sync('expired', retryUntil: 1));
DB::unprepared('create table orders (id integer primary key)');
dispatch(new Sync('orphaned', Order::create()));
Order::query()->delete();

app('queue.worker')->daemon('qserver', 'default', new WorkerOptions(timeout: 0, sleep: 0, maxTries: 2));
