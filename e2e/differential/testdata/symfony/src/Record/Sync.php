<?php

namespace App\Record;

final class Sync
{
    public function __construct(public string $name)
    {
    }
}
