<?php

declare(strict_types=1);

namespace Qserver\Laravel;

use Illuminate\Bus\Batchable;
use Illuminate\Bus\BatchRepository;
use Illuminate\Bus\Queueable;
use Illuminate\Contracts\Container\Container;
use Illuminate\Contracts\Queue\ShouldQueue;
use Illuminate\Queue\InteractsWithQueue;

/**
 * A job that does what Laravel could not do after another job's handler, because a store was down.
 *
 * Laravel releases the job's unique lock, dispatches the next job of its chain, and records its success in its batch.
 * Giving the job back would repeat its handler, and fork its chain. A follow-up may be repeated after a failure, so
 * the chain and the batch each get their own.
 *
 * @internal
 */
final class FollowUp implements ShouldQueue
{
    use Queueable;

    /** The finished job as its payload has it, if its unique lock is still held. */
    private ?string $lockHolder = null;
    private ?string $batch = null;
    private string $member = '';
    public bool $shouldBeEncrypted = false;

    /**
     * Returns a follow-up that releases the lock, if it is held. It inherits the chain, which Laravel then continues.
     *
     * @param string $serialized the command, as its payload has it
     * @param list<string> $chained the rest of its chain
     */
    public static function ofLockAndChain(object $command, string $serialized, bool $holdsLock, array $chained): ?self
    {
        if (!$holdsLock && $chained === []) {
            return null;
        }

        $followUp = new self();
        $followUp->lockHolder = $holdsLock ? $serialized : null;
        $followUp->shouldBeEncrypted = !str_starts_with($serialized, 'O:');
        $followUp->chained = $chained;
        $followUp->chainConnection = $command->chainConnection ?? null;
        $followUp->chainQueue = $command->chainQueue ?? null;
        $followUp->chainCatchCallbacks = $command->chainCatchCallbacks ?? null;
        return $followUp;
    }

    /** Returns a follow-up that records the job's success, if it belongs to a batch. */
    public static function ofBatch(object $command, string $uuid): ?self
    {
        $traits = class_uses_recursive($command);
        if (!isset($traits[Batchable::class], $traits[InteractsWithQueue::class], $command->batchId)) {
            return null;
        }

        $followUp = new self();
        $followUp->batch = $command->batchId;
        $followUp->member = $uuid;
        return $followUp;
    }

    public function handle(Container $app): void
    {
        if ($this->lockHolder !== null) {
            $app->make(ObservedHandler::class)->releaseLockOf($this->lockHolder);
        }
        if ($this->batch !== null) {
            $app->make(BatchRepository::class)->find($this->batch)?->recordSuccessfulJob($this->member);
        }
    }
}
