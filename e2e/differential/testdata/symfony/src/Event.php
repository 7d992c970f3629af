<?php

namespace App;

/** A message with two handlers. The first only notes "NAME mailed", and the second treats it like a Task. */
final class Event
{
    public function __construct(public readonly string $name, public readonly string $code = '')
    {
    }
}
