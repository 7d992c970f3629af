<?php

declare(strict_types=1);

namespace Qserver\Tests;

use ArrayObject;
use PDOException;
use Qserver\Symfony\ApplicationStores;

/** Symfony's stores, with a stand-in for Doctrine. */
final class SymfonyStoresTest extends TestCase
{
    private const CONFIGURED = ['driver' => 'sqlsrv', 'host' => 'db', 'dbname' => 'app', 'password' => 'first'];

    /**
     * @testWith [{"password": "renewed"}, "renewed", "writable"]
     *           [{"password": "renewed"}, "first", "refused renewed"]
     *           [{"password": "renewed", "user": "other"}, "renewed", "writable"]
     *           [{"password": "tenant", "dbname": "other"}, "tenant", "refused first"]
     *           [{"password": "tenant", "host": "other"}, "tenant", "refused first"]
     * @param array<string, string> $changes what the application has changed in its connection
     */
    public function testLoginOfTheCheck(array $changes, string $valid, string $want): void
    {
        $stores = new ApplicationStores(
            new ArrayObject([ApplicationStores::DATABASE => self::connection($changes + self::CONFIGURED, $valid)]),
            [ApplicationStores::DATABASE => static fn (): object => self::connection(self::CONFIGURED, $valid)],
        );
        self::assertSame($want, $stores->all[ApplicationStores::DATABASE]->ask());
    }

    public function testLockStoreOutsideRedis(): void
    {
        $copies = ['lock' => static fn (): object => ApplicationStores::copy('flock')];
        $stores = new ApplicationStores(new ArrayObject(), $copies);
        self::assertSame('unknown', $stores->all['lock']->ask());
    }

    /** @param array<string, string> $params */
    private static function connection(array $params, string $valid): object
    {
        return new class ($params, $valid) {
            public function __construct(private readonly array $params, private readonly string $valid)
            {
            }

            public function getParams(): array
            {
                return $this->params;
            }

            public function getDriver(): self
            {
                return $this;
            }

            public function connect(array $params): self
            {
                return $params['password'] === $this->valid
                    ? $this
                    : throw new PDOException("refused $params[password]");
            }
        };
    }
}
