<?php

declare(strict_types=1);

namespace Qserver\Tests;

use PDOException;
use Qserver\Client;
use Qserver\Consumer;
use Qserver\Internal\Outage\GiveBack;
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
    private FakeNode $node;
    /** The database's health, or the error of its client. */
    private string $answer = 'writable';
    private bool $isOpen = true;
    private int $checks = 0;
    private float $checkedAt = 0;
    private float $checkSeconds = 0;
    /** @var list<string> */
    private array $log = [];

    protected function setUp(): void
    {
        $this->world = Simulation::$current = new Simulation();
        $this->world->disabledFunctions = ['pcntl_fork'];
        $this->node = $this->world->nodes['127.0.0.1:1'] = new FakeNode();
        stream_wrapper_register('fake', FakeStream::class);
        $this->consumer = new Consumer(new Client('qserver://127.0.0.1:1'));
        $this->startProcess();
    }

    protected function tearDown(): void
    {
        Simulation::$current = null;
        stream_wrapper_unregister('fake');
        parent::tearDown();
    }

    /**
     * @testWith ["writable", "25006", null]
     *           ["no route", "08006", 5]
     *           ["no route", "57014", 5]
     *           ["read-only", "25006", 5]
     *           ["read-only", "57014", null]
     *           ["unknown", "25006", null]
     *           ["SQLSTATE[42501]: Insufficient privilege", "08006", null]
     */
    public function testExcuse(string $health, string $state, ?int $want): void
    {
        $this->answer = $health;
        self::assertSame([$want, $want !== null], [$this->failJob(1, self::error($state)), $this->guard->isPaused()]);
    }

    public function testConnectionLostInAFailover(): void
    {
        $this->answer = 'read-only';
        self::assertSame([5, false], [$this->failJob(1, self::error('08006')), $this->guard->isPaused()]);
    }

    public function testOwnFailureDuringAnOutage(): void
    {
        $this->beginOutage();
        foreach (['before it is known' => 0, 'once it is known' => 1] as $when => $checks) {
            foreach ([new RuntimeException('declined'), self::error('23505'), null] as $error) {
                self::assertNull($this->guard->excuse(self::givenBack(1), $error), $when);
            }
            self::assertSame([$checks, $checks === 1], [$this->checks, $this->guard->isPaused()], $when);
            $this->failJob(1);
        }
    }

    public function testPausesOfALongOutage(): void
    {
        $this->beginOutage();
        $pauses = [];
        for ($end = $this->world->now + 3 * 3600, $run = 0; $this->world->now < $end; $run++) {
            self::assertSame(5, $this->failJob($run), "run $run");
            $pauses[] = $this->sitOutPause();
        }
        self::assertSame([1, 2, 4, 8, 16, 32, 60, 60], array_slice($pauses, 0, 8));
        self::assertEqualsWithDelta(180, count($this->log), 2, 'a reminder each minute');

        $this->guard->noteSuccess();
        $this->failJob(1);
        self::assertSame(1, $this->sitOutPause(), 'the pause after a success');
    }

    /**
     * @testWith [140, false, false, 6]
     *           [150, false, true, 6]
     *           [140, true, false, 6]
     *           [660, true, false, 9]
     *           [18000, true, false, 15]
     *           [43200, false, false, 15]
     *           [43200, true, true, 15]
     */
    public function testOutageWithThreeJobs(int $seconds, bool $trickle, bool $processPerJob, int $wantRuns): void
    {
        $this->beginOutage();
        $recovery = $this->world->now + $seconds;
        $jobs = array_map(self::job(...), [0, 1, 2]);
        $due = [0, 0, 0];
        $runs = 0;
        while (min($due) < $recovery) {
            $id = array_search(min($due), $due, true);
            $this->world->now = max($this->world->now, $due[$id]);
            if ($trickle) {
                $this->guard->noteSuccess();
            }
            if ($processPerJob) {
                $this->startProcess();
            }

            $delay = $this->passOver($jobs[$id]);
            if ($delay === null) {
                $runs++;
                $jobs[$id] = $this->giveBack($jobs[$id]) ?? self::fail("job $id has used an attempt in run $runs");
                $delay = GiveBack::last($jobs[$id])->delay;
            }
            $due[$id] = $this->world->now + $delay;
            $this->sitOutPause();
        }
        self::assertSame($wantRuns, $runs);
        self::assertLessThan(30, max($due) - $recovery, 'the seconds from the recovery until all jobs are ready');

        $this->answer = 'writable';
        $this->world->now = max($this->world->now + 2, ...$due);
        self::assertSame([null, null, null], array_map($this->passOver(...), $jobs));
    }

    /**
     * @testWith [1]
     *           [2]
     */
    public function testJobThatCrashesTheStore(int $attempt): void
    {
        $job = new Job('', 'jobs', 1, '1', $attempt);
        for ($runs = 0; $job !== null && $runs < 100; $runs++) {
            $this->startProcess();
            $this->answer = 'writable';
            self::assertNull($this->passOver($job));

            $this->world->now += 0.1;
            $this->answer = self::DOWN;
            $job = $this->giveBack($job);
        }
        self::assertSame(6, $runs);
    }

    public function testJobThatFailsAmongHealthyOnes(): void
    {
        $this->beginOutage();
        $job = $this->giveBack(self::job(1));
        foreach (GiveBack::WAITS as $count => $wait) {
            $this->world->now += $wait - 1;
            $this->guard->noteSuccess();
            self::assertSame(GiveBack::DELAYS[$count], $this->passOver($job), "before the end of wait $count");
            self::assertFalse($this->guard->isPaused());

            $this->world->now += 1;
            self::assertNull($this->passOver($job), "after wait $count");
            $job = $this->giveBack($job);
        }
        self::assertNull($job);
    }

    /**
     * @testWith [0, 151]
     *           [2, 30]
     *           [5, 12]
     */
    public function testPassingOverMakesFewChecks(int $checkSeconds, int $maxChecks): void
    {
        $this->answer = self::DOWN;
        $this->checkSeconds = $checkSeconds;
        $job = self::givenBack(5);
        $latest = 0;
        for ($end = $this->world->now + 300; $this->world->now < $end; $this->world->now += 0.25) {
            $delay = $this->passOver($job) ?? self::fail('the job has run');
            $latest = max($latest, $this->world->now + $delay - $this->checkedAt);
        }
        self::assertLessThanOrEqual($maxChecks, $this->checks);
        self::assertLessThan(30, $latest, 'the seconds from the start of a check until the job is ready');

        $this->answer = 'writable';
        $this->world->now += $delay;
        self::assertNull($this->passOver($job), 'a stale verdict');
    }

    public function testShortCheckOfASlowStorePassesNoJobOver(): void
    {
        Simulation::$current = null;
        $store = Store::redis(static fn (): int => sleep(600));
        $store->check(0.01, null);
        self::assertSame([Store::NO_ANSWER, 0.0], [$store->health, $store->standsUntil]);
    }

    public function testWorkerThatOnlyPassesJobsOver(): void
    {
        $this->answer = self::DOWN;
        $job = self::givenBack(5, error: 'read-only');
        $this->world->now += 1;
        $this->guard->noteSuccess();
        $this->passOver($job);

        $this->answer = 'read-only';
        foreach (range(1, 3) as $pass) {
            $this->world->now += 25;
            $this->passOver($job);
        }
        self::assertStringContainsString('Pwaiting=database', end($this->node->requests));
        $line = 'the database does not accept writes (%s), so the jobs that need it wait until it does';
        $reminders = array_values(preg_grep('/does not/', $this->log));
        self::assertSame([sprintf($line, self::DOWN), sprintf($line, 'read-only')], $reminders);
    }

    /**
     * @testWith ["read-only"]
     *           ["no route"]
     */
    public function testNoteExcusesNoOtherJob(string $answer): void
    {
        $this->answer = $answer;
        self::assertSame(5, $this->passOver(self::givenBack(1, error: 'read-only')));

        self::assertNull($this->passOver(self::job(2)));
        self::assertNull($this->failJob(2, new RuntimeException('a bug')));
    }

    /**
     * @testWith ["08006", null]
     *           ["25006", 5]
     *           ["53100", 5]
     */
    public function testReplicaInANewProcess(string $state, ?int $want): void
    {
        $this->beginOutage();
        $note = $this->guard->excuse(self::job(1), self::error($state))->errorOf(self::job(1));

        $this->startProcess();
        $this->answer = 'read-only';
        self::assertSame($want, $this->passOver(new Job('', 'jobs', 1, '1', previousError: $note)));
    }

    /**
     * @testWith ["writable", null]
     *           ["no route", "database"]
     */
    public function testOnlyTheBlamedStoreCounts(string $database, ?string $want): void
    {
        $this->answer = $database;
        $this->startProcess(Store::redis(static fn (): never => throw new RuntimeException('refused')));
        self::assertSame(5, $this->passOver(self::givenBack(1, Store::REDIS)));
        self::assertSame($want, $this->guard->excuse(self::job(1), self::error('08006'))?->store);
    }

    public function testNoteOfARefusedWrite(): void
    {
        $this->answer = 'read-only';
        self::assertNull($this->passOver(self::job(1)), 'a job without a note');
        self::assertNull($this->passOver(self::givenBack(1, Store::REDIS)), 'a job that waits for another store');
        self::assertSame(5, $this->passOver(self::givenBack(1, error: 'Read only sql transaction')));
        self::assertStringContainsString('Pwaiting=database', end($this->node->requests));

        $this->answer = 'writable';
        $this->world->now += 5;
        self::assertNull($this->passOver(self::givenBack(1)));
        self::assertFalse($this->isOpen, 'the connection from before the recovery');
    }

    public function testFailureAfterAShortOutage(): void
    {
        $this->beginOutage();
        $this->failJob(1);
        $this->sitOutPause();

        $this->answer = 'writable';
        $this->world->now += 60;
        $this->guard->recover();
        self::assertNull($this->passOver(self::job(2)));
        self::assertNull($this->failJob(2));
    }

    public function testConnectionThatAnOutageHasBroken(): void
    {
        $lost = new PDOException('server closed the connection unexpectedly');
        self::assertNull($this->failJob(1, $lost), 'no outage is known');
        self::assertSame(2, $this->guard->excuse(self::givenBack(1), $lost)?->count, 'another worker has seen it');
        self::assertNull($this->guard->excuse(self::givenBack(1), self::error('57014')), 'a slow query');

        $this->world->now += 10;
        $this->answer = self::DOWN;
        $this->failJob(2);
        $this->answer = 'writable';
        $this->world->now += 10;
        self::assertSame(5, $this->failJob(3, $lost), 'this worker has not noticed its end');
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

        $this->passOver(self::job(6));
        $this->answer = 'writable';
        self::assertSame(5, $this->failJob(6));
        self::assertSame(1, $this->sitOutPause(), 'the pause ends early');
        self::assertSame('the database accepts writes again', end($this->log));
        $this->passOver(self::job(7));
        self::assertNull($this->failJob(7));

        $this->answer = self::DOWN;
        $this->failJob(8);
        self::assertStringContainsString('does not accept writes', end($this->log), 'the next outage');
    }

    public function testOutageThatEndsDuringALongJob(): void
    {
        $this->beginOutage();
        $this->failJob(1);
        $this->sitOutPause();

        $this->passOver(self::job(2));
        $this->answer = 'writable';
        $this->world->now += 10;
        self::assertSame(5, $this->failJob(2));
        self::assertFalse($this->guard->isPaused());
    }

    public function testOutageJustAfterAHealthyCheck(): void
    {
        self::assertNull($this->failJob(1));
        $this->beginOutage();
        self::assertSame(5, $this->failJob(2));
    }

    public function testSuccessMakesNoCheck(): void
    {
        for ($job = 0; $job < 100; $job++) {
            $this->guard->noteSuccess();
            $this->guard->recover();
            $this->world->now += 10;
        }
        self::assertSame(0, $this->checks);
    }

    public function testRestartOfDatabaseThatIsReadOnlyByDesign(): void
    {
        $this->answer = self::DOWN;
        $job = $this->giveBack(self::job(1));

        $this->answer = 'read-only';
        $this->sitOutPause();
        self::assertSame('the database accepts writes again', $this->log[1]);
        self::assertNull($this->passOver($job));
        self::assertSame(2, $this->guard->excuse($job, self::error('25006'))?->count, 'if it does write');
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
        self::assertSame($want, Store::database(static fn (): array => ['mysql', $query])->ask());
    }

    public function testConnectionToFormerPrimary(): void
    {
        $this->failJob(1, self::error('23505'));
        $this->guard->recover();
        self::assertTrue($this->isOpen);

        $this->failJob(2, self::error('25006'));
        $this->guard->recover();
        self::assertFalse($this->isOpen);
    }

    public function testFrozenStore(): void
    {
        Simulation::$current = null;
        $store = Store::redis(static fn (): int => sleep(600));
        $store->check(Store::CHECK_SECONDS, static fn (): bool => true);
        self::assertSame(Store::NO_ANSWER, $store->health);
    }

    public function testRedisThatForbidsTheCheck(): void
    {
        $store = Store::redis(static fn (): never => throw new RuntimeException('NOPERM No permissions'));
        self::assertSame('unknown', $store->ask());
    }

    public function testHintToAnUnreachableServer(): void
    {
        $this->world->nodes = [];
        $start = $this->world->now;
        (new Consumer(new Client('qserver://%2Fnonexistent%2Fsocket')))->reportWaiting(Store::REDIS, ['mail']);
        self::assertLessThan(1, $this->world->now - $start);
    }

    public function testHintLastsUntilASuccess(): void
    {
        $this->world->nodes = [];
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

    /** Replaces the worker with one that has no memory. */
    private function startProcess(Store ...$stores): void
    {
        $query = function (): string {
            $this->checks++;
            $this->checkedAt = $this->world->now;
            $this->world->now += $this->checkSeconds;
            return str_contains($this->answer, ' ') ? throw new PDOException($this->answer) : $this->answer;
        };
        $stores[] = Store::database(static fn (): array => ['pgsql', $query]);
        $disconnect = fn (): bool => $this->isOpen = false;
        $log = fn (string $line): string => $this->log[] = $line;
        $this->guard = new Guard($stores, $disconnect, static fn (): bool => false, $log);
    }

    private function beginOutage(): void
    {
        $this->answer = self::DOWN;
    }

    /** Returns the delay of the give-back, if there is one. */
    private function failJob(int $id, ?Throwable $error = null): ?int
    {
        return $this->guard->excuse(self::job($id), $error ?? self::error('08006'))?->delay;
    }

    /** Fails the job on the database, and returns its next delivery, or null if it has used an attempt. */
    private function giveBack(Job $job): ?Job
    {
        $error = $this->guard->excuse($job, self::error('08006'))?->errorOf($job);
        return $error === null ? null : new Job('', 'jobs', $job->id, '1', $job->attempt, previousError: $error);
    }

    /** Returns the delay with which the job is released, or null if it may run. */
    private function passOver(Job $job): ?int
    {
        $this->node->requests = [];
        if (!$this->guard->passOver($this->consumer, $job)) {
            return null;
        }
        preg_match('/^md jobs Lrequeue=(\d+),position=back,/m', implode($this->node->requests), $match);
        return (int) $match[1];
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

    private static function error(string $state): PDOException
    {
        $error = new PDOException("SQLSTATE[$state]");
        $error->errorInfo = [$state, 7, 'an error'];
        return $error;
    }

    private static function job(int $id): Job
    {
        return new Job('', 'jobs', $id, 'receipt');
    }

    private static function givenBack(int $count, string $store = Store::DATABASE, string $error = 'refused'): Job
    {
        $note = new GiveBack($store, $count, (int) Simulation::$current->now, $error);
        return new Job('', 'jobs', 1, '1', previousError: $note->errorOf(self::job(1)));
    }
}
