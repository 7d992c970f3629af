<?php

// Loads the package without Composer.
spl_autoload_register(static function (string $class): void {
    $file = __DIR__ . '/src' . strtr(substr($class, strlen('Qserver')), '\\', '/') . '.php';
    if (str_starts_with($class, 'Qserver\\') && is_file($file)) {
        require $file;
    }
});
