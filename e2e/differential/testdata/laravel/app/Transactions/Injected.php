<?php

namespace App\Transactions;

final class Injected extends \Exception
{
}
