<?php

declare(strict_types=1);

namespace Qserver\Tests;

/** Hosts disable functions, and confine PHP to the application's files. */
final class RestrictedHostTest extends TestCase
{
    /** @return array<string, array{string}> */
    public static function disabledFunctions(): array
    {
        return [
            'information' => [
                'getmypid,gethostname,getenv,ini_get,ini_set,error_log,cli_set_process_title,posix_getpgid,scandir,'
                . 'realpath,gethostbynamel,socket_addrinfo_lookup',
            ],
            'some process control' => ['getmypid,posix_getpid,pcntl_waitpid,pcntl_signal_dispatch,error_log'],
        ];
    }

    /** @dataProvider disabledFunctions */
    public function testEnqueueAndConsume(string $functions): void
    {
        $this->serve();
        $code = 'require $argv[1];
            $client = new Qserver\Client($argv[2], persistent: true);
            $client->enqueue("jobs", "done");
            $consumer = new Qserver\Consumer($client);
            $job = $consumer->reserve("jobs", 50);
            echo $consumer->ack($job) ? $job->body : "lost";';
        $package = dirname(__DIR__);
        $settings = ["-ddisable_functions=$functions", "-dopen_basedir=$package", '-derror_reporting=-1'];
        $url = str_replace('127.0.0.1', 'localhost', $this->server->url);

        $output = (new Program(PHP_BINARY, ...$settings, ...['-r', $code, "$package/autoload.php", $url]))->finish();
        self::assertMatchesRegularExpression('/^(ext-pcntl or ext-posix is missing.*\n)?done$/', $output);
    }
}
