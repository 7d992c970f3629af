<?php

declare(strict_types=1);

namespace Qserver\Tests;

use ArrayObject;
use PDOException;
use Qserver\Internal\Outage\Store;
use Qserver\Symfony\ApplicationStores;

/** Symfony's stores, with a stand-in for Doctrine. */
final class SymfonyStoresTest extends TestCase
{
    private const CONFIGURED = ['driver' => 'sqlsrv', 'host' => 'db', 'dbname' => 'app', 'user' => 'first'];

    /**
     * @testWith [{"user": "renewed"}, "renewed", "writable"]
     *           [{"user": "disabled tenant"}, "first", "writable"]
     *           [{"user": "renewed"}, "nobody", "refused renewed"]
     *           [{"user": "tenant", "dbname": "other"}, "tenant", "refused first"]
     *           [{"user": "tenant", "host": "other"}, "tenant", "refused first"]
     * @param array<string, string> $changes what the application has changed in its connection
     */
    public function testLoginOfTheCheck(array $changes, string $validUser, string $want): void
    {
        $stores = new ApplicationStores(
            new ArrayObject([ApplicationStores::DATABASE => self::connection($changes + self::CONFIGURED, $validUser)]),
            [ApplicationStores::DATABASE => static fn (): object => self::connection(self::CONFIGURED, $validUser)],
        );
        self::assertSame($want, $stores->all()[ApplicationStores::DATABASE]->ask());
    }

    public function testUnusedLockStoreOutsideRedis(): void
    {
        $copies = ['lock' => static fn (): object => ApplicationStores::copy('flock')];
        $stores = new ApplicationStores(new ArrayObject(), $copies);
        self::assertSame([], $stores->all());
        self::assertSame('unknown', $stores->all(Store::REDIS)['lock']->ask());
    }

    /** @param array<string, string> $params */
    private static function connection(array $params, string $validUser): object
    {
        return new class ($params, $validUser) {
            public function __construct(private readonly array $params, private readonly string $validUser)
            {
            }

            public function getParams(): array
            {
                return $this->params;
            }

            public function isConnected(): bool
            {
                return true;
            }

            public function getDriver(): self
            {
                return $this;
            }

            public function connect(array $params): self
            {
                return $params['user'] === $this->validUser ? $this : throw new PDOException("refused $params[user]");
            }
        };
    }
}
