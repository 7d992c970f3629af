<?php

namespace App;

/** A job whose messageGroup() has nothing to do with the queue. */
final class Digest
{
    public function messageGroup(string $recipients): string
    {
        return $recipients;
    }
}
