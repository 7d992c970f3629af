<?php

declare(strict_types=1);

namespace Qserver\Internal;

use Closure;
use Qserver\Exception\QserverException;
use Throwable;

/**
 * Keeps a number of child processes running.
 *
 * Children ask the supervisor whether to stop, because a forwarded signal could arrive after their next job started.
 * Each has its own session, so that a signal to the process group, such as Ctrl-C, does not interrupt a job's sleep().
 *
 * @internal
 */
final class Supervisor
{
    private const ASK = "?\n"; // any other line from a child is a percent-encoded error
    // Seconds after the deadline until the lease keepers kill their workers, and until the supervisor kills the rest.
    private const ABANDON_AFTER = 5;
    private const KILL_AFTER = 7;

    /** @var array<int, resource> by process ID */
    private array $channels = [];
    /** @var array<int, true> the children that got as far as their loop */
    private array $started = [];
    /** @var array{resource, resource} only the supervisor holds the first end, and never writes to it */
    private readonly array $lifeline;
    private ?string $error = null;

    /**
     * @param Closure(Closure(): bool, resource): void $work runs in each child, with its stop check and the lifeline
     * @param Closure(): bool $signaled tells whether the calling process received a stop signal
     * @param Closure(string): mixed $log
     * @param int $patience seconds after which a child stops if it gets no answer, so that it holds no job meanwhile
     */
    public function __construct(
        private readonly Closure $work,
        private readonly Closure $signaled,
        private readonly Closure $log,
        private readonly int $patience,
        private readonly Deadline $deadline,
    ) {
        $this->lifeline = Process::socketPair();
    }

    /** Returns when all children have stopped. If one throws or cannot start, stops the others and throws. */
    public function run(int $size): void
    {
        while (!$this->stopping() || $this->channels !== []) {
            if (!$this->stopping() && count($this->channels) < $size) {
                $this->spawn();
            }

            $wait = !$this->stopping() && count($this->channels) < $size ? 0 : 200_000;
            foreach (array_keys(Process::readable($this->channels, $wait)) as $pid) {
                if (!$this->answer($pid)) {
                    usleep(1000); // the child is exiting
                }
            }
            $this->reap();
            if ($this->stopping()) {
                $this->enforceDeadline();
            }
        }

        if ($this->error !== null) {
            throw new QserverException($this->error);
        }
    }

    /** @phpstan-impure */
    private function stopping(): bool
    {
        return $this->error !== null || ($this->signaled)();
    }

    private function enforceDeadline(): void
    {
        $overdue = $this->deadline->advance();
        if ($overdue >= self::ABANDON_AFTER && is_resource($this->lifeline[0])) {
            fclose($this->lifeline[0]);
        }
        if ($overdue >= self::KILL_AFTER) {
            array_map(Process::killTree(...), array_keys($this->channels));
        }
    }

    private function reap(): void
    {
        while (($pid = pcntl_waitpid(-1, $status, WNOHANG | WUNTRACED)) > 0) {
            if (!isset($this->channels[$pid])) { // in a container, orphans end up here too
                continue;
            }
            if (pcntl_wifstopped($status)) {
                $signal = pcntl_wstopsig($status);
                ($this->log)("worker process $pid was stopped by signal $signal, continuing it");
                Process::signal($pid, SIGCONT);
                continue;
            }

            if (pcntl_wifsignaled($status)) {
                ($this->log)("worker process $pid was killed by signal " . pcntl_wtermsig($status));
            }
            $this->remove($pid);
        }
    }

    private function spawn(): void
    {
        try {
            [$pid, $channel] = Process::fork();
        } catch (QserverException $error) {
            ($this->log)($error->getMessage());
            Process::readable($this->channels, 999_999);
            return;
        }
        if ($pid === 0) {
            exit($this->runChild($channel));
        }
        $this->channels[$pid] = $channel;
    }

    /** @param resource $channel */
    private function runChild($channel): int
    {
        posix_setsid();
        $this->channels = [];
        fclose($this->lifeline[0]);
        mt_srand();
        stream_set_timeout($channel, $this->patience);

        $stop = false;
        $stopping = function () use ($channel, &$stop): bool {
            $stop = $stop || ($this->signaled)() || !$this->mayContinue($channel);
            return $stop;
        };

        try {
            ($this->work)($stopping, $this->lifeline[1]);
            return 0;
        } catch (Throwable $error) {
            $text = $error instanceof QserverException ? $error->getMessage() : Reason::of($error);
            @fwrite($channel, rawurlencode($text) . "\n");
            return 1;
        }
    }

    /** @param resource $channel */
    private function mayContinue($channel): bool
    {
        $answer = @fwrite($channel, self::ASK) ? (string) @fread($channel, 1) : '';
        if ($answer === '') {
            ($this->log)('the main process does not respond, so worker process ' . Host::pid() . ' exits');
        }
        return $answer === '0';
    }

    /** Handles one line from a child. Returns false at end-of-file. */
    private function answer(int $pid): bool
    {
        $line = @fgets($this->channels[$pid]);
        if ($line === self::ASK) {
            $this->started[$pid] = true;
            @fwrite($this->channels[$pid], $this->stopping() ? '1' : '0');
        } elseif ($line !== false) {
            $this->error ??= rawurldecode(trim($line));
        }
        return $line !== false;
    }

    private function remove(int $pid): void
    {
        // The channel stays open while the child's lease keeper reports its job, which a shutdown should wait for.
        if (Process::readable([$this->channels[$pid]], $this->stopping() ? 999_999 : 0) !== []) {
            $this->answer($pid);
        }
        if (!isset($this->started[$pid]) && !$this->stopping()) {
            $this->error = 'a worker process exited while loading the handler';
        }
        unset($this->channels[$pid], $this->started[$pid]);
    }
}
