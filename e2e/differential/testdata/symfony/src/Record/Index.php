<?php

namespace App\Record;

final class Index
{
    public function __construct(public string $product)
    {
    }
}
