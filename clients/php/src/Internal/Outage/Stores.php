<?php

declare(strict_types=1);

namespace Qserver\Internal\Outage;

use Throwable;

/**
 * A framework's view of the stores in which the application's old queue could have lived.
 *
 * @internal
 */
interface Stores
{
    /** Returns the default database, if the process is connected to it, or the error shows that it has tried. */
    public function database(?Throwable $error): ?Store;

    /** @return array<string, Store> likewise, each Redis of locks, rate limits or the old queue, by a stable key */
    public function redis(?Throwable $error): array;

    /** @param Store::DATABASE|Store::REDIS $store the kind of store whose connections later jobs must not use */
    public function disconnect(string $store): void;
}
