<?php

declare(strict_types=1);

namespace Qserver\Tests;

use DateTimeImmutable;
use InvalidArgumentException;
use Qserver\Message;

final class WorkerTest extends TestCase
{
    public function testTimeoutIsRefusedInProcessOne(): void
    {
        $client = $this->serve();
        $client->enqueue('jobs', '');
        $program = $this->php('
            eval("namespace Qserver\Internal; function getmypid(): int { return 1; }");
            (new Qserver\Worker($client, ["jobs"], timeout: 600))->runInProcess(fn () => exit("it ran"));
        ');
        self::assertStringContainsString('cannot kill process 1', $program->finish());
        self::same($client->counts('jobs')->ready, 1);
    }

    public function testUntilRunsBetweenAnAckAndTheNextGet(): void
    {
        $client = $this->serve();
        $client->enqueue('jobs', 'first');
        $client->enqueue('jobs', 'second');
        $program = $this->php('
            $report = fn () => exit($client->counts("jobs")->reserved . " reserved");
            $until = fn (): bool => isset($GLOBALS["ran"]) && $report();
            (new Qserver\Worker($client, ["jobs"]))->runInProcess(fn () => $GLOBALS["ran"] = true, $until);
        ');
        self::assertStringEndsWith("\n0 reserved", $program->finish());
    }

    /** A logger that connects at its first line would share that connection with every child. */
    public function testLogGetsOnlyProblems(): void
    {
        $this->serve()->enqueue('jobs', '');
        $program = $this->php('
            $worker = new Qserver\Worker($client, ["jobs"], log: fn (string $line) => print($line));
            $worker->run(fn () => posix_kill(posix_getppid(), SIGTERM));
        ');
        self::same($program->finish(), '');
    }

    public function testInfoGetsTheStartLine(): void
    {
        $program = $this->php('
            $worker = new Qserver\Worker($client, ["a", "b"], info: fn (string $line) => print("[$line]"));
            $worker->runInProcess(fn () => null, fn () => true);
        ', 'ann:secret@%2Fno-socket?prefix=app:');
        self::same($program->finish(), '[worker starting: server /no-socket, queues a,b (prefix app:)]');
    }

    /** @return array<string, array{string, string}> a job's code, and the format of the worker's output */
    public static function unusualJobs(): array
    {
        return [
            'waits for all children' => ['pcntl_fork() or exit; while (pcntl_wait($status) > 0) echo "child ";', 'child '],
            'its child returns' => ['($pid = pcntl_fork()) and pcntl_waitpid($pid, $status);', ''],
            'its child throws' => [
                'pcntl_waitpid(pcntl_fork() ?: throw new Error("oops"), $status); echo pcntl_wexitstatus($status);',
                "Error: oops%a\n1",
            ],
            'stops itself' => ['posix_kill(getmypid(), SIGSTOP);', '%Aworker process %d was stopped%a'],
            'signals its process group' => ['posix_getpgid(0) === getmypid() and posix_kill(0, SIGTERM);', ''],
        ];
    }

    /** @dataProvider unusualJobs */
    public function testUnusualJobIsAcked(string $code, string $output): void
    {
        $client = $this->serve();
        $client->enqueue('jobs', $code);
        $client->enqueue('jobs', 'echo "next";');
        $worker = $this->startWorker();
        $worker->expect('next');
        $worker->signal(SIGTERM);
        self::assertStringMatchesFormat("worker starting: %s\n$output", str_replace('next', '', $worker->finish()));
        $counts = $client->counts('jobs');
        self::same([$counts->ready, $counts->reserved, $counts->delayed], [0, 0, 0]);
    }

    public function testExceptionBetweenJobsEndsOnlyItsProcess(): void
    {
        $client = $this->serve();
        $client->enqueue('jobs', 'pcntl_signal(SIGALRM, fn () => throw new Error("late")); echo getmypid(), " set";');
        $worker = $this->startWorker(lease: 20);
        self::assertGreaterThan(1, $pid = (int) strstr($worker->expect(' set'), "\n"));
        self::poll(fn (): bool => $client->counts('jobs')->reserved === 0);
        posix_kill($pid, SIGALRM);
        $worker->expect('late');
        $client->enqueue('jobs', 'echo "next";');
        $worker->expect('next');
    }

    public function testStoppedSupervisorHoldsNoJob(): void
    {
        $client = $this->serve();
        $client->enqueue('jobs', 'echo "first";');
        $worker = $this->startWorker(lease: 1);
        $worker->expect('first');
        $worker->signal(SIGSTOP);
        $worker->expect('the main process does not respond');
        $worker->signal(SIGCONT);
        $client->enqueue('jobs', 'echo "next";');
        $worker->expect('next');
    }

    public function testFailureIsLoggedWhileTheServerHangs(): void
    {
        $this->serve()->enqueue('jobs', '');
        $worker = $this->php('
            eval(\'namespace Qserver\Internal; function fwrite($stream, string $data): int|false {
                return isset($GLOBALS["hung"]) ? strlen($data) : \fwrite($stream, $data);
            }\');
            $client = new Qserver\Client($client->url->withLimits(600, 0));
            $fail = fn () => throw new Error($GLOBALS["hung"] = "jam");
            (new Qserver\Worker($client, ["jobs"], lease: 600))->runInProcess($fail);
        ');
        self::assertStringContainsString('jam', $worker->expect('failed in attempt 1'));
    }

    public function testDueTimeAndEnqueueTime(): void
    {
        $client = $this->serve();
        [$before, $later] = [new DateTimeImmutable('-1 msec'), new DateTimeImmutable('+1 hour')];
        $client->enqueueMany([new Message('jobs', '', at: $later)]);
        $client->enqueue('jobs', '', at: new DateTimeImmutable('-1 hour'));
        self::same([$client->counts('jobs')->ready, $client->counts('jobs')->delayed], [1, 1]);

        $after = new DateTimeImmutable();
        $enqueuedAt = $client->reserve('jobs')->enqueuedAt;
        self::assertTrue($before <= $enqueuedAt && $enqueuedAt <= $after);
        self::thrown(InvalidArgumentException::class, fn () => $client->enqueue('jobs', '', delay: 0, at: $later));
        self::thrown(InvalidArgumentException::class, fn () => $client->enqueue('jobs', '', ttl: 60, at: $later));
    }

    public function testShutdownDeadlineReleasesUnfinishedJobs(): void
    {
        $client = $this->serve();
        $wait = 'while (!$job->isLost()) usleep(10_000);';
        $succeeds = 'while ($GLOBALS["client"]->counts("jobs")->ready === 0) usleep(10_000);';
        foreach (['sleep(600);', $wait, "$wait throw new Error();", "$wait exit;", $succeeds] as $code) {
            $client->enqueue('jobs', "echo '.'; $code");
        }
        $worker = $this->php('
            (new Qserver\Worker($client, ["jobs"], concurrency: 5, shutdownTimeout: 0.1))->run(fn ($job) => eval($job->body));
        ');
        $worker->expect('.....');
        $worker->signal(SIGTERM);
        self::same(substr_count($worker->finish(), 'interrupted by the shutdown'), 4);

        self::same([$client->counts('jobs')->ready, $client->counts('jobs')->reserved], [4, 0]);
        self::same(array_map(fn (): int => $client->reserve('jobs')->attempt, range(1, 4)), [1, 1, 1, 1]);
    }

    public function testSecondSignalReleasesTheJob(): void
    {
        $client = $this->serve();
        $client->enqueue('jobs', 'echo "started"; while (!$job->isLost()) usleep(10_000);');
        $worker = $this->startWorker();
        $worker->expect('started');
        $worker->signal(SIGTERM);
        $worker->signal(SIGINT); // a prompt repeat
        sleep(1);
        self::same($client->counts('jobs')->reserved, 1);

        $worker->signal(SIGTERM);
        $worker->finish();
        self::same($client->reserve('jobs')->attempt, 1);
    }

    /** Its jobs are PHP code. */
    private function startWorker(int $lease = 600): Program
    {
        $code = "(new Qserver\Worker(\$client, ['jobs'], lease: $lease))->run(fn (\$job) => eval(\$job->body));";
        return $this->php(self::simulateProcessOne('init', 0) . $code);
    }
}
