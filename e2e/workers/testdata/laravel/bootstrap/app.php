<?php

use Illuminate\Contracts;
use Illuminate\Foundation;
use Illuminate\Queue\Events\JobQueued;

require_once 'Illuminate/autoload.php';
require_once __DIR__ . '/../vendor/autoload.php';
require_once __DIR__ . '/../contract.php';
require_once __DIR__ . '/../helpers.php';
spl_autoload_register(function (string $class): void {
    if (str_starts_with($class, 'App\\') && is_file($file = __DIR__ . '/../app/' . substr($class, 4) . '.php')) {
        require $file;
    }
});

$app = new Foundation\Application(dirname(__DIR__));
$app->useStoragePath(getenv('STORAGE_PATH') ?: $app->storagePath());
$app->singleton(Contracts\Console\Kernel::class, App\Kernel::class);
$app->singleton(Contracts\Debug\ExceptionHandler::class, Foundation\Exceptions\Handler::class);
if (method_exists($app, 'dontMergeFrameworkConfiguration')) {
    $app->dontMergeFrameworkConfiguration(); // Debian moves those files
}
// This listener is added as early as those that Laravel discovers.
$app->booting(function () use ($app): void {
    $app['events']->listen(JobQueued::class, fn () => ($GLOBALS['onQueued'] ?? null)?->__invoke());
});
return $app;
