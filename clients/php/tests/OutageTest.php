<?php

declare(strict_types=1);

namespace Qserver\Tests;

use Closure;
use PDOException;
use Qserver\Client;
use Qserver\Consumer;
use Qserver\Internal\Outage\Guard;
use Qserver\Internal\Outage\Store;
use Qserver\Job;
use RuntimeException;
use Throwable;

/** The rule for outages, with a simulated clock and store. e2e/differential tests it with real ones. */
final class OutageTest extends TestCase
{
    private const DOWN = 'SQLSTATE[08006] [7] no route';

    private Simulation $world;
    private Guard $guard;
    private Consumer $consumer;
    /** The database's health, or the error of its client. */
    private string $answer = 'writable';
    private bool $isOpen = true;
    /** If set, the database's answer once the worker has closed its connection. */
    private ?string $answerWhenClosed = null;
    private int $checks = 0;
    /** @var list<string> */
    private array $log = [];

    protected function setUp(): void
    {
        $this->world = Simulation::$current = new Simulation();
        $this->world->disabledFunctions = ['pcntl_fork'];
        $this->consumer = new Consumer(new Client('qserver://%2Fnonexistent%2Fsocket'));

        $query = function (): string {
            $this->checks++;
            return str_contains($this->answer, ' ') ? throw new PDOException($this->answer) : $this->answer;
        };
        $store = Store::database('pgsql', fn (): bool => $this->isOpen, static fn (): Closure => $query);
        $disconnect = function (): void {
            $this->isOpen = false;
            $this->answer = $this->answerWhenClosed ?? $this->answer;
        };
        $log = fn (string $line): string => $this->log[] = $line;
        $this->guard = new Guard(static fn (): array => [$store], $disconnect, static fn (): bool => false, $log);
    }

    protected function tearDown(): void
    {
        Simulation::$current = null;
        parent::tearDown();
    }

    /** @return array<string, array{string, string, Throwable, ?int}> */
    public static function failures(): array
    {
        $bug = new RuntimeException('a bug');
        $refusal = new RuntimeException('wrapped', 0, new PDOException('SQLSTATE[25006]: Read only sql transaction'));
        return [
            'healthy' => ['writable', 'writable', $refusal, null],
            'unreachable' => ['writable', self::DOWN, $bug, 4],
            'no longer writable' => ['writable', 'read-only', $bug, 4],
            'read-only by design' => ['read-only', 'read-only', $bug, null],
            'read-only since before the start' => ['read-only', 'read-only', $refusal, 4],
            'another service is read-only' => ['read-only', 'read-only', new RuntimeException('read-only mode'), null],
            'declared read-only' => ['unknown', 'unknown', $refusal, null],
            'check not permitted' => ['writable', 'SQLSTATE[42501]: Insufficient', $bug, null],
        ];
    }

    /** @dataProvider failures */
    public function testExcuse(string $before, string $after, Throwable $error, ?int $want): void
    {
        $this->answer = $before;
        $this->guard->recover();

        $this->answer = $after;
        self::assertSame($want, $this->failJob(1, $error));
    }

    public function testLongOutageWithThreeJobs(): void
    {
        $this->beginOutage();
        $pauses = [];
        for ($end = $this->world->now + 3 * 3600, $run = 0; $this->world->now < $end; $run++) {
            self::assertSame(4, $this->failJob($run % 3), "run $run");
            $pauses[] = $this->sitOutPause();
        }
        self::assertSame([1, 2, 4, 8, 16, 32, 60, 60], array_slice($pauses, 0, 8));
        self::assertEqualsWithDelta(180, count($this->log), 2, 'a reminder each minute');

        $this->guard->noteSuccess();
        $this->failJob(1);
        self::assertSame(1, $this->sitOutPause(), 'the pause after a success');
    }

    public function testTenMinutesInWhichHalfTheJobsSucceed(): void
    {
        $this->beginOutage();
        $due = array_fill(0, 20, 0);
        for ($end = $this->world->now + 600; $this->world->now < $end;) {
            $this->guard->noteSuccess();
            $id = array_search(min($due), $due, true);
            $this->world->now = max($this->world->now, $due[$id]);
            if ($this->world->now < $end) {
                $due[$id] = $this->world->now + ($this->failJob($id) ?? self::fail("job $id has used an attempt"));
                $this->sitOutPause();
            }
        }
        self::assertGreaterThan($end, min($due));
    }

    public function testJobThatFailsAmongHealthyOnes(): void
    {
        $this->beginOutage();
        $delays = [];
        while (count($delays) < 6) {
            $this->guard->noteSuccess();
            $job = self::job(count($delays)); // a new message each time, as after a retry
            $delays[] = $this->guard->excuse($job, null, firstId: 0);
            $this->sitOutPause();
        }
        self::assertSame([4, 20, 100, 500, 2500, null], $delays);
        self::assertNull($this->guard->excuse($job, null, firstId: 0), 'the same delivery');
        self::assertSame(2500, $this->failJob(0), 'no job has succeeded since');
    }

    public function testGivenBackJobIsPassedOverOnceAfterEachPause(): void
    {
        Simulation::$current = null;
        $client = $this->serve();
        $client->enqueue('jobs', 'bad');
        $job = $client->reserve('jobs');
        $consumer = new Consumer($client, log: static fn (): bool => true);
        Simulation::$current = $this->world;

        $this->beginOutage();
        $passOver = fn (): bool => $this->guard->passOver($consumer, $job);
        self::assertFalse($passOver(), 'a new job');
        foreach ([1, 2, 4] as $pause) {
            self::assertSame(4, $this->guard->excuse($job, null, firstId: 'an earlier message'));
            self::assertSame($pause, $this->sitOutPause());
            self::assertFalse($this->guard->passOver($consumer, self::job(99)), 'another job');
            self::assertSame([true, false], [$passOver(), $passOver()]);
        }
        self::assertSame(1, $client->counts('jobs')->delayed);

        $this->guard->excuse($job, null);
        $this->guard->noteSuccess();
        self::assertFalse($passOver(), 'after a success');
    }

    public function testFailuresOfOneBatchShareAPause(): void
    {
        $this->beginOutage();
        array_map($this->failJob(...), [1, 2, 3]);
        self::assertSame(1, $this->sitOutPause());
        $this->failJob(4);
        self::assertSame(2, $this->sitOutPause());
    }

    public function testOutageThatEndsWhileAJobIsTried(): void
    {
        $this->beginOutage();
        foreach (range(1, 5) as $id) {
            $this->failJob($id);
            $this->sitOutPause();
        }

        $this->answer = 'writable';
        self::assertSame(4, $this->failJob(6));
        self::assertSame(1, $this->sitOutPause(), 'the pause ends early');
        self::assertSame('the database accepts writes again', end($this->log));
        self::assertNull($this->failJob(7));

        $this->answer = self::DOWN;
        $this->failJob(8, new PDOException(self::DOWN));
        self::assertStringContainsString('does not accept writes', end($this->log), 'the next outage');
    }

    public function testOrdinaryFailuresMakeFewChecks(): void
    {
        for ($id = 0; $id < 300; $id++) {
            self::assertNull($this->failJob($id, new RuntimeException('a bug')));
            $this->world->now += 0.01;
        }
        self::assertLessThanOrEqual(4, $this->checks);

        $this->failJob(300, new RuntimeException('a bug'));
        $this->answer = self::DOWN;
        self::assertSame(4, $this->failJob(301, new RuntimeException('a bug', 0, new PDOException(self::DOWN))));
    }

    public function testSuccessMakesNoCheck(): void
    {
        for ($job = 0; $job < 100; $job++) {
            $this->guard->noteSuccess();
            $this->guard->recover();
            $this->world->now += 10;
        }
        self::assertSame(1, $this->checks, 'only when the store is first used');
    }

    public function testStoreThatHasNeverWorked(): void
    {
        $this->answer = self::DOWN;
        $this->isOpen = false;
        self::assertNull($this->failJob(1, new RuntimeException('a bug')));
        self::assertSame(4, $this->failJob(2, new PDOException(self::DOWN)));

        $this->sitOutPause();
        $this->guard->noteSuccess();
        self::assertNull($this->failJob(3, new RuntimeException('a bug')));
    }

    public function testWorkerHoldsTheLastConnection(): void
    {
        $this->answer = 'too many connections';
        $this->answerWhenClosed = 'writable';
        self::assertNull($this->failJob(1));
    }

    public function testChangedPasswordKeepsTheConnection(): void
    {
        $this->answer = 'password authentication failed';
        $this->failJob(1);
        $this->sitOutPause();
        self::assertTrue($this->isOpen);
    }

    public function testRestartOfDatabaseThatIsReadOnlyByDesign(): void
    {
        $this->answer = self::DOWN;
        self::assertSame(4, $this->failJob(1, new PDOException(self::DOWN)));

        $this->answer = 'read-only';
        $this->sitOutPause();
        self::assertSame('the database accepts writes again', $this->log[1]);
    }

    /**
     * @testWith ["00", "writable"]
     *           ["OFFOFF", "writable"]
     *           ["01", "read-only"]
     *           ["ONOFF", "read-only"]
     */
    public function testMysqlAndMariadb(string $switches, string $want): void
    {
        $query = static fn (): string => $switches;
        self::assertSame($want, Store::database('mysql', time(...), static fn (): Closure => $query)->ask());
    }

    public function testConnectionToFormerPrimary(): void
    {
        $this->failJob(1, new PDOException('SQLSTATE[23505]: Unique violation'));
        $this->guard->recover();
        self::assertTrue($this->isOpen);

        $this->failJob(2, new PDOException('SQLSTATE[25006]: Read only sql transaction'));
        $this->guard->recover();
        self::assertFalse($this->isOpen);
    }

    public function testFrozenStore(): void
    {
        Simulation::$current = null;
        $store = Store::redis(time(...), static fn (): int => sleep(600));
        $store->check(Store::CHECK_SECONDS, static fn (): bool => true);
        self::assertSame(Store::NO_ANSWER, $store->health);
    }

    public function testRedisThatForbidsTheCheck(): void
    {
        $store = Store::redis(time(...), static fn (): never => throw new RuntimeException('NOPERM No permissions'));
        self::assertSame('unknown', $store->ask());
    }

    public function testHintToAnUnreachableServer(): void
    {
        $start = $this->world->now;
        $this->consumer->reportWaiting(Store::REDIS, ['mail']);
        self::assertLessThan(1, $this->world->now - $start);
    }

    public function testHintLastsUntilASuccess(): void
    {
        $consumer = new Consumer($this->serve());
        $stat = function (string $name): int {
            $address = str_replace('qserver:', 'unix:', urldecode(strtok($this->server->url, '?')));
            $socket = stream_socket_client($address);
            fwrite($socket, "stats\r\nquit\r\n");
            preg_match("/STAT $name (\\d+)/", stream_get_contents($socket), $match);
            return (int) $match[1];
        };

        $this->beginOutage();
        $this->failJob(1);
        $this->guard->wait($consumer, ['mail', 'news']);
        self::assertTrue(self::poll(static fn (): bool => $stat('curr_connections') === 2));

        $this->guard->noteSuccess();
        self::assertTrue(self::poll(static fn (): bool => $stat('curr_connections') === 1));
    }

    public function testGiveBackKeepsTheOrderOfAGroup(): void
    {
        Simulation::$current = null;
        $client = $this->serve();
        $client->enqueue('jobs', 'first', group: 'g', groupLimit: 'ordered');
        $client->enqueue('jobs', 'second', group: 'g', groupLimit: 'ordered');

        $client->requeue($client->reserve('jobs'), 0.1);
        $job = $client->reserve('jobs', 30);
        self::assertSame(['first', 1], [$job->body, $job->attempt]);
    }

    private function beginOutage(): void
    {
        $this->guard->recover();
        $this->answer = self::DOWN;
    }

    /** Returns the delay of the give-back, if there is one. */
    private function failJob(int $id, ?Throwable $error = null): ?int
    {
        return $this->guard->excuse(self::job($id), $error);
    }

    /** Returns the length of the pause, in seconds. */
    private function sitOutPause(): int
    {
        $start = $this->world->now;
        while ($this->guard->isPaused()) {
            $this->guard->wait($this->consumer, []);
            $this->guard->recover();
        }
        return (int) round($this->world->now - $start);
    }

    private static function job(int $id): Job
    {
        return new Job('', 'jobs', $id, 'receipt');
    }
}
