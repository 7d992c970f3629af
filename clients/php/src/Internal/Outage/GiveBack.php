<?php

declare(strict_types=1);

namespace Qserver\Internal\Outage;

use Qserver\Internal\Reason;
use Qserver\Job;

/**
 * What a job remembers of an outage: a note at the end of its error, which the server returns with each delivery. An
 * ordinary failure replaces the error, and so the note.
 *
 * @internal
 */
final class GiveBack
{
    /** The seconds after each give-back until the job runs in spite of the check. */
    public const WAITS = [1 => 60, 240, 960, 3840, 18000];
    /** The seconds after each give-back, and after each pass, until a worker looks at the job again. */
    public const DELAYS = [1 => 5, 10, 15, 20, 25];
    /** Matches the error of a job whose write was refused. Only such a job waits for a store that is read-only. */
    public const READ_ONLY = '/read.?only/i';

    private const NOTE = '/(?:\A|\n)waiting for (\w+): ([^\n]*)\ngive-back ([1-5]) at (\d+)(?: for reads)?\z/';

    public readonly int $delay;

    /**
     * @param string $store the kind of store that was down
     * @param int $count the number of this give-back, from 1
     * @param int $time in Unix seconds
     */
    public function __construct(
        public readonly string $store,
        public readonly int $count,
        public readonly int $time,
        public readonly string $error,
    ) {
        $this->delay = self::DELAYS[$count];
    }

    /** Returns the give-back that is noted on the job, if any. */
    public static function last(Job $job): ?self
    {
        return preg_match(self::NOTE, $job->previousError ?? '', $match)
            ? new self($match[1], (int) $match[3], (int) $match[4], $match[2])
            : null;
    }

    /**
     * Returns the give-back of a job that has just failed, or null if it has none left.
     *
     * @param int $inherited the give-backs of the job that this one replaces, if it is a copy
     */
    public static function next(Job $job, int $inherited, string $store, string $error): ?self
    {
        $used = self::last($job)?->count ?? ($job->previousError === null ? $inherited : 0);
        return $used < count(self::WAITS) ? new self($store, $used + 1, time(), $error) : null;
    }

    /** Returns the error of the job's last real failure, if it has one. */
    public static function earlierError(Job $job): ?string
    {
        $error = preg_replace(self::NOTE, '', $job->previousError ?? '');
        return $error === '' ? null : $error;
    }

    /**
     * Reports whether the job stays unrun while its store is down. A run that would use an attempt also needs a sign
     * that the check is wrong.
     *
     * @param int $succeededAt when this process last finished a job, in Unix seconds
     */
    public function holdsBack(int $succeededAt): bool
    {
        return time() < $this->time + self::WAITS[$this->count]
            || ($this->count === count(self::WAITS) && $succeededAt <= $this->time);
    }

    /** Returns the job's new error. An earlier one stays in front, because other code reads its beginning. */
    public function errorOf(Job $job): string
    {
        $text = json_decode(json_encode($this->error, JSON_INVALID_UTF8_SUBSTITUTE));
        preg_match('/^([^\r\n]{0,170})([^\r\n]?)/u', $text, $line);
        $summary = $line[2] === '' ? $line[1] : "$line[1]...";
        $note = "waiting for $this->store: $summary\ngive-back $this->count at $this->time";

        $earlier = self::earlierError($job);
        return $earlier === null ? $note : Reason::of($earlier, reserve: strlen($note) + 1) . "\n$note";
    }
}
