<?php

namespace App\Record;

final class Paid
{
    public function __construct(public string $html, public string $customer)
    {
    }
}
