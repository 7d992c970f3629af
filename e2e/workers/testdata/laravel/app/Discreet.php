<?php

namespace App;

/** A job whose group and limit are not public. */
class Discreet
{
    protected $messageGroupLimit = 'ordered';

    public function __construct(private mixed $messageGroup)
    {
    }
}
