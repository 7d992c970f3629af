<?php

namespace App;

/** Evaluates its code at the point where Laravel loads a job's models. */
final class JobWithModels extends Job
{
    public function __unserialize(array $values): void
    {
        ['name' => $this->name, 'code' => $code] = $values;
        $this->code = '';
        eval($code);
    }
}
