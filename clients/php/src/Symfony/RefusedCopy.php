<?php

declare(strict_types=1);

namespace Qserver\Symfony;

use Qserver\Internal\Reason;
use Qserver\Job;
use Symfony\Component\Messenger\Envelope;
use Symfony\Component\Messenger\Stamp\RedeliveryStamp;
use Throwable;

/**
 * Keeps a failed message whose retry, or whose copy in the failure transport, could not be stored.
 *
 * The original's body still has the old retry count. The new one therefore travels in its failure reason, which the
 * server returns with the next delivery.
 *
 * @internal
 */
final class RefusedCopy
{
    private const RETRY_COUNT = '/\ARetryRefused: .*\nRetries: (\d+)\n/';

    /** Releases the original in place of its retry. Without a delay, the queue's backoff applies. */
    public static function release(DeliveryStamp $delivery, Throwable $refusal, int $retryCount, ?float $delay): void
    {
        $summary = strtr($refusal->getMessage(), "\n", ' ');
        $reason = "RetryRefused: $summary\nRetries: $retryCount\n" . Reason::of($delivery->error ?? '');
        $delivery->consumer->fail($delivery->job, $reason, backoff: $delay ?: null);
    }

    /** The handler's error stays on the first line, by which the server groups dead letters. */
    public static function bury(DeliveryStamp $delivery, Throwable $refusal): void
    {
        $lines = explode("\n", Reason::of($delivery->error ?? $refusal));
        array_splice($lines, 1, 0, "Not stored in the failure transport: {$refusal->getMessage()}");
        $delivery->consumer->bury($delivery->job, implode("\n", $lines));
    }

    /** Gives a released original the count of the retry that it replaces, unless it was redriven since. */
    public static function restoreRetryCount(Envelope $envelope, Job $job): Envelope
    {
        if ($job->attempt > 1 && preg_match(self::RETRY_COUNT, $job->previousError ?? '', $match)) {
            return $envelope->with(new RedeliveryStamp((int) $match[1]));
        }
        return $envelope;
    }
}
