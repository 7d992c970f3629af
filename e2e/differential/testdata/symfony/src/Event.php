<?php

namespace App;

/** A message with two handlers. The first only notes "NAME mailed", and the second treats it like a Task. */
final class Event
{
    public static bool $isEncodable = true;

    public function __construct(public readonly string $name, public readonly string $code = '')
    {
    }

    public function __serialize(): array
    {
        return self::$isEncodable ? get_object_vars($this) : throw new \LogicException('cannot encode the event');
    }
}
