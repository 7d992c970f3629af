<?php

namespace App;

use Doctrine\DBAL\Connection;

/** A wrapper class of the kind with which applications switch between their tenants' databases. */
final class TenantConnection extends Connection
{
    public function switchTo(array $params): void
    {
        $this->close();
        parent::__construct($params + $this->getParams(), $this->getDriver(), $this->getConfiguration());
    }
}
