<?php

namespace App;

final class UniqueScript extends Script implements \Illuminate\Contracts\Queue\ShouldBeUnique
{
}
