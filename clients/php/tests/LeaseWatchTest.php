<?php

declare(strict_types=1);

namespace Qserver\Tests;

final class LeaseWatchTest extends TestCase
{
    /** Reserves $job. Its worker's clock is $skip seconds ahead, and cannot reach the server while $down is set. */
    private const RESERVE = <<<'PHP'
        eval('namespace Qserver\Internal;
            function hrtime(): int {
                return \hrtime(true) + ($GLOBALS["skip"] ?? 0) * 10 ** 9;
            }
            function fgets($stream, ...$rest): string|false {
                return empty($GLOBALS["down"]) || !stream_socket_get_name($stream, true) // or the helper process
                    ? \fgets($stream, ...$rest)
                    : throw new \Qserver\Exception\ConnectionException("down");
            }');
        $client->enqueue('jobs', '', key: 'k');
        $isStopping = fn () => isset($GLOBALS['stopping']);
        $consumer = new Qserver\Consumer($client, $lease ?? 3000, log: fn () => null, stopping: $isStopping);
        $job = $consumer->reserve('jobs');
        PHP;

    /** @return array<string, array{string, string}> code, and the JSON of what it adds to $got */
    public static function situations(): array
    {
        $cancel = '$client->cancel("jobs", "k", running: true);';
        $endLease = '$client->bury($job, "lease expired");';
        $ask = '$got[] = $job->isLost();';
        $later = '$skip = ($skip ?? 0) + 1000;' . $ask;
        $ack = '$consumer->ack($job);';
        $canceled = '$got[] = $consumer->askCanceled($job);';
        $forget = '$down = $stopping = true;';
        $ready = '$got[] = $client->counts("jobs")->ready;';
        return [
            'canceled' => ["$later $cancel $ask $later", '[false,false,true]'],
            'canceled, and asked' => ["$canceled $cancel $canceled", '[false,true]'],
            'canceled before its ack' => ["$cancel $ack $canceled", '[true]'],
            'canceled and known to be lost' => ["$cancel $later $canceled", '[true,true]'],
            'canceled, which isLost() remembers' => ["$cancel $later $forget $canceled", '[true,true]'],
            'canceled, which an ack remembers' => ["$cancel $ack $forget $canceled", '[true]'],
            'lease ended, and asked' => ["$endLease $canceled $later $canceled", '[false,true,false]'],
            'lease ended before its ack' => ["$endLease $ack $canceled", '[false]'],
            'acked twice' => ["$ack $ack $later $canceled", '[false,false]'],
            'acked ahead' => ['$consumer->ackAhead($job);' . "$later $canceled", '[false,false]'],
            'acked with a lost reply' => ['$lose = fn () => print "lost";' . "$ack $canceled", 'lost[false]'],
            'short outage' => ["\$down = true; $later \$down = false; $ack $ready", '[false,0]'],
            'long outage that the lease survives' => [
                "\$down = true; $later $later $later $later \$down = false; $ack $ready",
                '[false,false,false,true,1]',
            ],
        ];
    }

    /** @dataProvider situations */
    public function testLoss(string $code, string $want): void
    {
        $this->serve();
        $program = $this->php(self::simulateLostReplies() . self::RESERVE . $code . 'echo json_encode($got);');
        self::same($program->finish(), $want);
    }

    public function testHelperProcessReportsCancellation(): void
    {
        $this->serve();
        $program = $this->php('$lease = 3;' . self::RESERVE . '
            $client->cancel("jobs", "k", running: true);
            $down = $stopping = true; // only for this process
            for ($deadline = time() + 30; !$consumer->askCanceled($job) && time() < $deadline;) {
                usleep(10_000);
            }
            echo json_encode([$consumer->askCanceled($job), $job->isLost(), $consumer->ack($job)]);
        ');
        self::same($program->finish(), '[true,true,false]');
    }
}
