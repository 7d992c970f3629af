<?php

namespace App;

#[\Illuminate\Queue\Attributes\DebounceFor(60)]
final class DebouncedScript extends Script
{
}
