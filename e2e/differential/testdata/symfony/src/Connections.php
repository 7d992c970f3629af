<?php

namespace App;

use Doctrine\Persistence\ConnectionRegistry;

/** Gives the Doctrine transport its connection. */
final class Connections implements ConnectionRegistry
{
    public function __construct(private readonly object $connection)
    {
    }

    public function getDefaultConnectionName(): string
    {
        return 'default';
    }

    public function getConnection(?string $name = null): object
    {
        return $this->connection;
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
