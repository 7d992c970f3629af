<?php

// Runs a program for each seed, and notes the first differences.

use App\Transactions\Program;
use Illuminate\Support\Facades\{Cache, Event};

config([
    'database.connections.a' => ['driver' => 'sqlite', 'database' => ':memory:'],
    'database.connections.b' => ['driver' => 'sqlite', 'database' => ':memory:'],
    'cache.default' => 'array',
    'cache.stores.array' => ['driver' => 'array'],
    'logging.default' => 'silent',
    'logging.channels.silent' => ['driver' => 'monolog', 'handler' => Monolog\Handler\NullHandler::class],
]);
Event::listen(Program::FATAL_EVENTS, function (object $event) use (&$program): void {
    $program->onEvent($event);
});

$differences = 0;
foreach (range(...array_map(intval(...), explode('-', getenv('SEEDS')))) as $seed) {
    $program = new Program(new Random\Randomizer(new Random\Engine\Mt19937($seed)));
    Cache::getStore()->locks = [];
    if (($difference = $program->run()) !== null && ++$differences <= 3) {
        note("seed $seed: $difference, after: " . implode(', ', $program->steps));
    }
    $program->close();
}
note($differences === 0 ? 'no difference' : "$differences seeds differ");
