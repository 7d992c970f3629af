<?php

namespace App;

/** A batch's callback that notes its name. */
final class Callback
{
    public function __construct(private readonly string $name)
    {
    }

    public function __invoke(): void
    {
        note($this->name);
    }
}
