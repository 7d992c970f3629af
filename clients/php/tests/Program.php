<?php

declare(strict_types=1);

namespace Qserver\Tests;

use PHPUnit\Framework\Assert;

/** A child process, which is killed when this object is destroyed. */
final class Program
{
    public readonly int $pid;
    /** @var resource */
    private $process;
    /** @var resource */
    private $input;
    private readonly string $log;

    public function __construct(string ...$command)
    {
        $this->log = tempnam(sys_get_temp_dir(), 'qserver');
        $this->process = proc_open($command, [['pipe', 'r'], ['file', $this->log, 'a'], ['redirect', 1]], $pipes);
        [$this->input, $this->pid] = [$pipes[0], proc_get_status($this->process)['pid']];
    }

    public function __destruct()
    {
        $this->signal(SIGKILL);
        proc_close($this->process);
        unlink($this->log);
    }

    public function signal(int $signal): void
    {
        if ($this->isRunning()) {
            proc_terminate($this->process, $signal);
        }
    }

    public function writeLine(string $line = ''): void
    {
        fwrite($this->input, "$line\n");
    }

    /** Waits until the output contains the text, and returns all of it. */
    public function expect(string $text): string
    {
        TestCase::poll(fn (): bool => !$this->isRunning() || str_contains(file_get_contents($this->log), $text));
        Assert::assertStringContainsString($text, $output = file_get_contents($this->log));
        return $output;
    }

    /** Waits for the exit, and returns the output. */
    public function finish(): string
    {
        fclose($this->input);
        $exited = TestCase::poll(fn (): bool => !$this->isRunning());
        Assert::assertTrue($exited, 'the program did not exit: ' . file_get_contents($this->log));
        return file_get_contents($this->log);
    }

    private function isRunning(): bool
    {
        return proc_get_status($this->process)['running'];
    }
}
