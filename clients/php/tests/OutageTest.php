<?php

declare(strict_types=1);

namespace Qserver\Tests;

use Closure;
use PDOException;
use Qserver\Internal\Outage\Check;
use Qserver\Internal\Outage\Guard;
use Qserver\Internal\Outage\Health;
use Qserver\Internal\Outage\Store;
use Qserver\Internal\Outage\Stores;
use Qserver\Job;
use RuntimeException;
use Throwable;

/** The guards of the outage rule. e2e/differential tests the rule itself, with real stores. */
final class OutageTest extends TestCase implements Stores
{
    private string|Throwable $answer = 'writable';
    /** @var list<string> */
    private array $disconnected = [];

    public function database(?Throwable $error): ?Store
    {
        $query = fn (): string => is_string($this->answer) ? $this->answer : throw $this->answer;
        return Store::database('pgsql', static fn (): Closure => $query);
    }

    public function redis(?Throwable $error): array
    {
        return [];
    }

    public function disconnect(string $store): void
    {
        $this->disconnected[] = $store;
    }

    /** @return array<string, array{string, string|Throwable, Throwable, bool}> */
    public static function failures(): array
    {
        $bug = new RuntimeException('a bug');
        $refusal = new RuntimeException('wrapped', 0, new PDOException('SQLSTATE[25006]: Read only sql transaction'));
        return [
            'healthy' => ['writable', 'writable', $refusal, false],
            'unreachable' => ['writable', new PDOException('SQLSTATE[08006] [7] no route'), $bug, true],
            'no longer writable' => ['writable', 'read-only', $bug, true],
            'read-only by design' => ['read-only', 'read-only', $bug, false],
            'read-only since before the start' => ['read-only', 'read-only', $refusal, true],
            'another service is read-only' => ['read-only', 'read-only', new RuntimeException('read-only mode'), false],
            'declared read-only' => ['unknown', 'unknown', $refusal, false],
            'check not permitted' => ['writable', new PDOException('SQLSTATE[42501]: Insufficient'), $bug, false],
        ];
    }

    /** @dataProvider failures */
    public function testExcuse(string $before, string|Throwable $after, Throwable $error, bool $want): void
    {
        $guard = $this->guard();
        $this->answer = $before;
        $guard->observe();

        $this->answer = $after;
        self::assertSame($want, $guard->excuses(self::job(), $error));
    }

    public function testJobThatCausesTheOutage(): void
    {
        $guard = $this->guard();
        $excused = [];
        while (count($excused) < 6) {
            $this->answer = new PDOException('too many connections');
            $excused[] = $guard->excuses(self::job(), null);
            $this->answer = 'writable';
            $guard->recover();
        }
        self::assertSame([true, true, true, true, true, false], $excused);
    }

    public function testRestartOfDatabaseThatIsReadOnlyByDesign(): void
    {
        $log = [];
        $stopping = static function () use (&$log): bool {
            return count($log) > 1;
        };
        $guard = new Guard($this, $stopping, static function (string $line) use (&$log): void {
            $log[] = $line; // a worker that keeps waiting adds a reminder
        });
        $this->answer = new PDOException('SQLSTATE[08006] [7] no route');
        self::assertTrue($guard->excuses(self::job(), $this->answer));

        $this->answer = 'read-only';
        $guard->recover();
        self::assertSame('the database accepts writes again', $log[1]);
    }

    /**
     * @testWith ["00", "writable"]
     *           ["OFFOFF", "writable"]
     *           ["01", "read-only"]
     *           ["ONOFF", "read-only"]
     */
    public function testMysqlAndMariadb(string $switches, string $want): void
    {
        $store = Store::database('mysql', static fn (): Closure => static fn (): string => $switches);
        self::assertSame($want, $store->ask()[0]);
    }

    public function testConnectionToFormerPrimary(): void
    {
        $guard = $this->guard();
        $guard->excuses(self::job(), new PDOException('SQLSTATE[23505]: Unique violation'));
        self::assertFalse($guard->needsRecovery());

        $guard->excuses(self::job(), new PDOException('SQLSTATE[25006]: Read only sql transaction'));
        $guard->recover();
        self::assertSame([Store::DATABASE], $this->disconnected);
    }

    public function testFrozenStore(): void
    {
        $store = Store::redis(static fn (): int => sleep(600));
        self::assertSame(Health::UNAVAILABLE, Check::run($store, static fn (): bool => true)[0]);
    }

    public function testRedisThatForbidsTheCheck(): void
    {
        $store = Store::redis(static fn (): never => throw new RuntimeException('NOPERM No permissions'));
        self::assertSame(Health::UNKNOWN, Check::run($store)[0]);
    }

    private function guard(): Guard
    {
        return new Guard($this, static fn (): bool => false, static fn (): mixed => null);
    }

    private static function job(): Job
    {
        return new Job('', 'jobs', 1, 'receipt', 1);
    }
}
