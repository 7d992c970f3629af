<?php

namespace App;

final class GroupedScript extends Script
{
    use Grouped;
}
