<?php

declare(strict_types=1);

namespace Qserver\Tests;

use InvalidArgumentException;
use Qserver\Client;
use Qserver\Exception;
use Qserver\Internal\Reply;
use Qserver\Message;

final class BatchTest extends TestCase
{
    public function testMembersAndCallback(): void
    {
        $client = $this->serve();
        $shop = new Client("{$this->server->url}&prefix=shop.");
        foreach (['a:b,c%41é', str_repeat('q', 245)] as $queue) {
            $batch = $shop->openBatch($queue, 'finish', name: 'é100%', idle: 600.5, priority: 1, trace: 't');
            self::same($batch, "$queue:é100%");
            self::thrown(Exception\BatchExistsException::class, fn () => $shop->openBatch($queue, '', 'é100%'));
            $shop->enqueue('rows', '', batch: $batch);
            $shop->enqueueMany([new Message('rows', '', batch: $batch)]);
            $shop->add('rows', '', 'k', batch: $batch);
            $shop->closeBatch($batch);
            $status = $client->batchInfo("shop.$batch");
            self::same([$status->state, $status->pending], ['closed', 3]);

            while ($job = $shop->reserve('rows')) {
                self::same([$job->batch, $job->batchResult], [$batch, null]);
                $shop->ack($job);
            }
            $callback = $shop->reserve($queue, wait: 60);
            $result = $callback->batchResult;
            self::same([$callback->body, $callback->trace, $callback->batch], ['finish', 't', null]);
            self::same([$result->batch, $result->done, $result->succeeded], [$batch, 3, true]);
            self::assertNull($shop->batchInfo($batch));
        }
    }

    public function testRefusals(): void
    {
        $client = $this->serve();
        $join = fn (string $batch): ?int => $client->enqueue('rows', '', batch: $batch);
        $batch = $client->openBatch('reports', '');
        $join($batch);
        $client->abortBatch($batch);
        self::thrown(Exception\BatchAbortedException::class, fn () => $client->closeBatch($batch));
        self::thrown(InvalidArgumentException::class, fn () => $client->openBatch('reports', '', 'a:b'));

        foreach ([$client->closeBatch(...), $client->abortBatch(...), $client->cancelBatch(...), $join] as $call) {
            self::thrown(Exception\BatchNotFoundException::class, fn () => $call('no:such'));
            foreach (['', 'name', 'q:', 'q:a/close'] as $invalid) {
                self::thrown(InvalidArgumentException::class, fn () => $call($invalid));
            }
        }
    }

    public function testCancel(): void
    {
        $client = $this->serve();
        $batch = $client->openBatch('reports', '');
        $client->enqueueMany([new Message('rows', '', batch: $batch), new Message('rows', '', 600, batch: $batch)]);
        $member = $client->reserve('rows');
        $client->abortBatch($batch);
        $status = $client->batchInfo($member->batch);
        self::same([$status->state, $status->canceled], ['aborted', false]);

        $client->cancelBatch($member->batch);
        self::assertFalse($client->ack($member));
        $result = $client->reserve('reports', 60)->batchResult;
        self::same([$result->state, $result->canceled, $result->removed], ['aborted', true, 2]);
    }

    public function testPartialCancellationIsARefusedPermission(): void
    {
        $line = 'CLIENT_ERROR batch canceled in part: rows';
        $error = (new Reply($line))->error('reports:b');
        self::same([$error::class, $error->getMessage()], [Exception\PermissionException::class, "reports:b: $line"]);
    }

    public function testMemberThatCancelsItsBatchEndsQuietly(): void
    {
        $client = $this->serve();
        foreach (['return', 'throw'] as $end) {
            $client->enqueue('rows', $end, batch: $client->openBatch('reports', ''));
        }
        $program = $this->php('
            $handler = function (Qserver\Job $job) use ($client): void {
                $client->cancelBatch($job->batch);
                $job->body === "return" or throw $GLOBALS["thrown"] = new Exception();
            };
            (new Qserver\Worker($client, ["rows"]))->runInProcess($handler, fn () => isset($GLOBALS["thrown"]), true);
        ');
        self::assertStringMatchesFormat("worker starting: %s\n", $program->finish());

        foreach ([$client->reserve('reports', 60), $client->reserve('reports', 60)] as $callback) {
            self::same([$callback->batchResult->state, $callback->batchResult->removed], ['aborted', 1]);
        }
    }

    public function testLostReplies(): void
    {
        $this->serve();
        $program = $this->php(self::simulateLostReplies() . '
            $lose = fn () => print "opened ";
            $batch = $client->openBatch("reports", "", "once");
            $lose = fn () => print (new Qserver\Client($argv[2]))->reserve("reports", 60)->batchResult->state;
            $client->closeBatch($batch);
        ');
        self::same($program->finish(), 'opened closed');
    }
}
