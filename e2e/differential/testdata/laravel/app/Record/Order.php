<?php

namespace App\Record;

use Illuminate\Database\Eloquent\Model;

final class Order extends Model
{
    public $timestamps = false;
}
