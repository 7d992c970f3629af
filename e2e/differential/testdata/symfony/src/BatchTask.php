<?php

namespace App;

final class BatchTask
{
    public function __construct(public readonly string $name, public readonly string $code = '')
    {
    }
}
