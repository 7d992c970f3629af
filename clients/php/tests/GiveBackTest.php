<?php

declare(strict_types=1);

namespace Qserver\Tests;

use Qserver\Client;
use Qserver\Consumer;
use Qserver\Internal\Outage\GiveBack;
use Qserver\Job;
use ReflectionProperty;

/** The note on a job that was given back, and the command that stores it. */
final class GiveBackTest extends TestCase
{
    public function testSharedCases(): void
    {
        $cases = json_decode(file_get_contents(__DIR__ . '/../../testdata/give-backs.json'), true);
        self::assertSame($cases['waits'], array_values(GiveBack::WAITS));
        self::assertSame($cases['delays'], array_values(GiveBack::DELAYS));

        foreach ($cases['jobs'] as $case) {
            $job = new Job('', 'jobs', 1, '1', previousError: $case['error']);
            self::assertSame($case, array_replace($case, [
                'earlier' => GiveBack::earlierError($job) ?? '',
                'store' => GiveBack::last($job)?->store,
                'time' => GiveBack::last($job)?->time,
                'next' => GiveBack::next($job, 0, 'database', '')?->count,
            ]));
        }
    }

    public function testNoteSurvivesLongAndInvalidErrors(): void
    {
        $client = $this->serve();
        $client->enqueue('jobs', 'first', group: 'g', groupLimit: 'ordered');
        $client->enqueue('jobs', 'second', group: 'g', groupLimit: 'ordered');
        $client->fail($client->reserve('jobs'), 'Earlier: ' . str_repeat("é\xff", 2000), delay: 0);

        foreach ([1, 2] as $count) {
            $job = $client->reserve('jobs', 30);
            $giveBack = new GiveBack('redis', $count, 1799067217, "\xff" . str_repeat('😀', 200) . "\nline 2");
            $client->requeueWithError($job, 0.01, $giveBack->errorOf($job));
        }
        $client->requeue($client->reserve('jobs', 30), 0.01); // as when it is passed over

        $job = $client->reserve('jobs', 30);
        self::assertSame(['first', 2], [$job->body, $job->attempt]);
        $note = "\nwaiting for redis: \u{fffd}" . str_repeat('😀', 169) . "...\ngive-back 2 at 1799067217";
        self::assertSame(GiveBack::earlierError($job) . $note, $job->previousError);
        self::assertMatchesRegularExpression('/\AEarlier: [é\x{fffd}]+\z/u', GiveBack::earlierError($job));

        self::assertSame(15, (new Consumer($client))->giveBack($job, new GiveBack('redis', 3, time(), 'refused')));
        self::assertSame(1, $client->counts('jobs')->delayed);
    }

    /**
     * @testWith ["SERVER_ERROR out of memory storing object", 60, "out of memory"]
     *           ["CLIENT_ERROR the user lacks the right", 60, "lacks the right"]
     *           ["NF", null, ""]
     */
    public function testRefusedNote(string $reply, ?int $wantDelay, string $wantWarning): void
    {
        (new ReflectionProperty(Consumer::class, 'warnedOfRefusedNote'))->setValue(null, false);
        $world = Simulation::$current = new Simulation();
        $node = $world->nodes['127.0.0.1:1'] = new FakeNode();
        $node->replies['ms'] = $reply;
        stream_wrapper_register('fake', FakeStream::class);
        $log = [];
        $consumer = new Consumer(new Client('qserver://127.0.0.1:1'), log: function (string $line) use (&$log): void {
            $log[] = $line;
        });

        try {
            foreach ([1, 2] as $id) {
                $delay = $consumer->giveBack(new Job('', 'jobs', $id, "$id"), new GiveBack('redis', 1, 0, 'refused'));
            }
        } finally {
            Simulation::$current = null;
            stream_wrapper_unregister('fake');
        }

        self::assertSame($wantDelay ?? 5, $delay);
        self::assertCount(2, preg_grep('/^ms jobs \d+ Lfail,requeue=5,position=back,/', $node->requests));
        $requeues = preg_grep("/^md jobs Lrequeue=$delay,position=back,/", $node->requests);
        self::assertCount($wantDelay === null ? 0 : 2, $requeues);
        self::assertCount($wantDelay === null ? 0 : 1, preg_grep("/$wantWarning.*every minute/", $log));
    }
}
