<?php

namespace App;

/** Evaluates its code at the point where Laravel loads a job's models. */
final class JobOfMissingModel extends Job
{
    public bool $deleteWhenMissingModels = true;

    public function __unserialize(array $values): void
    {
        ['name' => $this->name, 'code' => $code] = $values;
        $this->code = '';
        eval($code);
    }
}
