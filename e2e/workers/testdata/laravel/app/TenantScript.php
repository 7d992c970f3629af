<?php

namespace App;

/** Has a group, and leaves the limit to its queue. */
final class TenantScript extends Script
{
    public function messageGroup(): string
    {
        return 'tenant';
    }
}
