<?php

namespace App\Record;

use Illuminate\Mail\Mailable;

final class Receipt extends Mailable
{
}
