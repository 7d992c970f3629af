<?php

declare(strict_types=1);

namespace Qserver\Laravel;

use Closure;
use Illuminate\Bus\Batch;
use Illuminate\Bus\UpdatedBatchJobCounts;
use ReflectionProperty;

/**
 * Stands in for a batch's repository until it counts a job. Laravel counts the job and runs the batch's callbacks in
 * one method, so it has no other way to resume after the count.
 *
 * @internal
 */
final class CountingRepository
{
    private function __construct(private readonly mixed $repository, private readonly Closure $count)
    {
    }

    /** @param Closure(): UpdatedBatchJobCounts $count replaces the batch's next count, and may make the real one */
    public static function intercept(Batch $batch, Closure $count): void
    {
        $property = new ReflectionProperty(Batch::class, 'repository');
        $repository = $property->getValue($batch);
        $restoreAndCount = static function () use ($property, $batch, $repository, $count): UpdatedBatchJobCounts {
            $property->setValue($batch, $repository);
            return $count();
        };
        $property->setValue($batch, new self($repository, $restoreAndCount));
    }

    public function decrementPendingJobs(): UpdatedBatchJobCounts
    {
        return ($this->count)();
    }

    /** @param array<mixed> $arguments */
    public function __call(string $method, array $arguments): mixed
    {
        return $this->repository->$method(...$arguments);
    }
}
