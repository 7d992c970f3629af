<?php

declare(strict_types=1);

namespace Qserver\Tests;

use RuntimeException;

/** A server on a Unix socket. It is removed when this object is destroyed. */
final class Server
{
    public readonly string $url;
    private readonly string $binary;
    private readonly string $dir;
    private ?Program $process;

    /** If the last flag is -auth-file, the server gets a user, and the URL a login. */
    public function __construct(string ...$flags)
    {
        $this->binary = exec('command -v ' . escapeshellarg(getenv('QSERVER_BIN') ?: 'qserver'))
            ?: throw new RuntimeException('this test needs a server: put qserver on PATH, or set QSERVER_BIN');
        mkdir($dir = $this->dir = '/tmp/qserver-' . bin2hex(random_bytes(8)), 0700); // a socket's path must be short
        $login = '';
        if (end($flags) === '-auth-file') {
            [$flags[], $login] = ["$dir/users", 'ann:old@'];
            $this->setPassword('old');
        }
        $addresses = ['-listen', '127.0.0.1:0', '-admin', '127.0.0.1:0', '-socket', "$dir/socket"];
        $this->process = new Program($this->binary, '-data', "$dir/data", '-sync', 'never', ...$addresses, ...$flags);
        $this->process->expect('ready');
        $this->url = "qserver://$login" . rawurlencode("$dir/socket") . '?timeout=60';
    }

    public function __destruct()
    {
        $this->process = null;
        exec('rm -r ' . escapeshellarg($this->dir));
    }

    /** Refuses new logins, but closes no connection. */
    public function changePassword(): void
    {
        $this->setPassword('new');
        $this->process->signal(SIGHUP);
        $this->process->expect('auth file reloaded');
    }

    private function setPassword(string $password): void
    {
        file_put_contents("$this->dir/users", 'ann:' . password_hash($password, PASSWORD_BCRYPT, ['cost' => 4]) . "\n");
    }
}
