<?php

declare(strict_types=1);

namespace Qserver\Internal;

/**
 * Reports one connection's requests to the Leader, and decides when the connection moves there.
 *
 * A connection stays while it holds a job. Closing it would redeliver a job without a lease. A leased job would go on,
 * but the server could give the new connection a suspect that should run alone.
 *
 * @internal
 */
final class Placement
{
    /** Spreads out the moves of many connections. */
    private const MAX_DELAY = 1;
    /** Bounds the memory of a client whose jobs are settled elsewhere. Beyond it, the connection stays for good. */
    private const MAX_JOBS = 10_000;
    /** The replies after which a job is no longer reserved, to a command that settles it and to one that does not. */
    private const SETTLED = ['HD', ...self::LOST];
    private const LOST = ['NF', 'EX', 'NS', 'EN'];

    private readonly float $openedAt;
    private readonly float $delay;
    /** @var array<true> the jobs that were reserved here and not settled here, by receipt */
    private array $jobs = [];

    /** @param Address $address must be numeric */
    public function __construct(private readonly Leader $leader, private readonly Address $address)
    {
        $this->openedAt = Clock::now();
        $this->delay = Clock::jitter(self::MAX_DELAY);
    }

    /** @param array<int, Command> $commands */
    public function beforeRequest(array $commands): void
    {
        // A job's lease could expire during a slow lookup, just before the request that settles or extends it.
        $concernsJob = static fn (Command $command): bool => $command->option('id') !== null;
        if (!$this->leader->awaitsLookup() || array_filter($commands, $concernsJob) === []) {
            $this->leader->advance($this->address);
        }
    }

    /** Reports whether a move or a lookup needs a moment between settling one job and reserving the next. */
    public function needsGapBetweenJobs(): bool
    {
        return $this->shouldMove(settling: 1) || $this->leader->awaitsLookup();
    }

    /**
     * @param array<int, Command> $commands
     * @param array<int, Reply> $replies under the commands' keys
     */
    public function afterSuccess(array $commands, array $replies): void
    {
        $this->leader->countRoundTrip();
        foreach ($commands as $key => $command) {
            if (count($this->jobs) < self::MAX_JOBS) {
                $this->trackJob($command, $replies[$key]);
            }
        }
    }

    public function afterFailure(): void
    {
        $this->leader->noteFailure();
    }

    /** @param int $settling the number of its jobs that the caller is about to settle */
    public function shouldMove(int $settling = 0): bool
    {
        $leader = $this->leader->address();
        if ($leader === null || $leader->target === $this->address->target || count($this->jobs) > $settling) {
            return false;
        }

        // A connection that is newer than the result has tried the leader already, and would only end up here again.
        $foundAt = $this->leader->foundAt();
        return $this->openedAt < $foundAt && Clock::now() >= $foundAt + $this->delay;
    }

    private function trackJob(Command $command, Reply $reply): void
    {
        if ($reply->code === 'VA' && $command->option('lease') !== null) {
            $this->jobs[$reply->number('c')] = true;
            return;
        }

        $receipt = $this->jobs === [] ? null : $command->option('id');
        if ($receipt !== null && in_array($reply->code, $command->verb === 'mg' ? self::LOST : self::SETTLED, true)) {
            unset($this->jobs[$receipt]);
        }
    }
}
