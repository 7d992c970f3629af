<?php

namespace App\Transactions;

use App\Job;
use Illuminate\Contracts\Queue\ShouldBeUnique;

final class NamedJob extends Job implements ShouldBeUnique
{
    public function uniqueId(): string
    {
        return $this->name;
    }
}
