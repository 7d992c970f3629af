<?php

namespace App;

final class Task
{
    public function __construct(public readonly string $text)
    {
    }
}
