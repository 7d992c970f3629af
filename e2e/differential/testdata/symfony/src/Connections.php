<?php

namespace App;

use Doctrine\DBAL\DriverManager;
use Doctrine\Persistence\ConnectionRegistry;

/** Gives the Doctrine transport its connection. */
final class Connections implements ConnectionRegistry
{
    /** The connection of the latest transport. */
    public static object $last;

    public function __construct(private readonly object $connection)
    {
    }

    public function getDefaultConnectionName(): string
    {
        return 'default';
    }

    public function getConnection(?string $name = null): object
    {
        return self::$last = $name === 'other'
            ? DriverManager::getConnection($this->connection->getParams())
            : $this->connection;
    }

    public function getConnections(): array
    {
        return ['default' => $this->connection];
    }

    public function getConnectionNames(): array
    {
        return ['default' => 'database_connection'];
    }
}
