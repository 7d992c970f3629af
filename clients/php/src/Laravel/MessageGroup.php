<?php

declare(strict_types=1);

namespace Qserver\Laravel;

use BackedEnum;
use Illuminate\Contracts\Support\Arrayable;
use Illuminate\Events\CallQueuedListener;
use Illuminate\Mail\SendQueuedMailable;
use Illuminate\Notifications\SendQueuedNotifications;
use ReflectionClass;
use ReflectionMethod;
use Stringable;
use UnitEnum;

/**
 * Carries a job's group in its payload, so that queue:retry and other copies keep it.
 *
 * @internal
 */
final class MessageGroup
{
    private const FIELD = 'qserverGroup';

    /** @return array<string, array{group: string, groupLimit: mixed}> what to add to the job's payload */
    public static function forPayload(object $job): array
    {
        // A job may use the name for something else, such as a model or a list of recipients.
        $value = isset($job->messageGroup) || self::hasGroupMethod($job) ? self::read($job, 'messageGroup') : null;
        $isName = is_scalar($value) || ($value instanceof Stringable && !$value instanceof Arrayable);
        $group = $isName ? (string) $value : '';
        if ($group === '') {
            return [];
        }
        // Laravel copies the group to the job that wraps a listener, mailable or notification, but not the limit.
        $limit = match (true) {
            $job instanceof CallQueuedListener => self::read(
                (new ReflectionClass($job->class))->newInstanceWithoutConstructor(), // as Laravel does
                'messageGroupLimit',
                array_values($job->data),
            ),
            $job instanceof SendQueuedMailable => self::read($job->mailable, 'messageGroupLimit'),
            $job instanceof SendQueuedNotifications => self::read($job->notification, 'messageGroupLimit'),
            default => self::read($job, 'messageGroupLimit'),
        };
        return [self::FIELD => ['group' => $group, 'groupLimit' => $limit]];
    }

    /** @return array{group?: string, groupLimit?: int|string|null} arguments for a Message */
    public static function fromPayload(string $payload): array
    {
        $fields = str_contains($payload, self::FIELD) ? json_decode($payload, true)[self::FIELD] ?? null : null;
        return isset($fields['group']) ? ['group' => $fields['group'], 'groupLimit' => $fields['groupLimit']] : [];
    }

    /**
     * Reads a property or, if that is null, calls the method of the same name.
     *
     * @param list<mixed> $arguments
     */
    private static function read(object $source, string $name, array $arguments = []): mixed
    {
        $value = $source->$name ?? (method_exists($source, $name) ? $source->$name(...$arguments) : null);
        return match (true) {
            $value instanceof BackedEnum => $value->value,
            $value instanceof UnitEnum => $value->name,
            default => $value,
        };
    }

    private static function hasGroupMethod(object $job): bool
    {
        $method = method_exists($job, 'messageGroup') ? new ReflectionMethod($job, 'messageGroup') : null;
        return $method !== null && $method->isPublic() && $method->getNumberOfRequiredParameters() === 0;
    }
}
