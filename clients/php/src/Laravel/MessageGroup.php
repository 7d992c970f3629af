<?php

declare(strict_types=1);

namespace Qserver\Laravel;

use BackedEnum;
use Closure;
use Illuminate\Broadcasting\BroadcastEvent;
use Illuminate\Contracts\Support\Arrayable;
use Illuminate\Events\CallQueuedListener;
use Illuminate\Mail\SendQueuedMailable;
use Illuminate\Notifications\SendQueuedNotifications;
use ReflectionClass;
use ReflectionMethod;
use ReflectionProperty;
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
    private const GROUP = 'messageGroup';
    private const GROUPS = 'withMessageGroups';
    private const LIMIT = 'messageGroupLimit';

    /**
     * @param Closure(string): mixed $warn
     * @return array<string, array{group: string, groupLimit: mixed}> what to add to the job's payload
     */
    public static function forPayload(object $job, Closure $warn): array
    {
        $group = isset($job->messageGroup) || self::hasGroupMethod($job) ? self::groupOf($job) : '';

        // Laravel 12 copies the group to the job that wraps a listener, mailable or notification, but not the limit.
        $source = match (true) {
            $job instanceof CallQueuedListener && class_exists($job->class) => $job->class,
            $job instanceof SendQueuedMailable => $job->mailable,
            $job instanceof SendQueuedNotifications => $job->notification,
            $job instanceof BroadcastEvent => $job->event,
            default => $job,
        };

        $limit = null;
        if (self::declaresLimit($source)) { // so messageGroup is meant for the queue, even if it is not public
            $arguments = [];
            if (is_string($source)) { // a listener's class
                $source = (new ReflectionClass($source))->newInstanceWithoutConstructor();
                $arguments = array_values($job->data);
            }

            if ($group === '' && $job instanceof SendQueuedNotifications && method_exists($source, self::GROUPS)) {
                $group = self::groupOf($source, [$job->notifiables->first(), $job->channels[0] ?? ''], self::GROUPS);
                if ($group === '') {
                    return []; // this channel is meant to have no group
                }
            }

            $group = $group === '' ? self::groupOf($source, $arguments) : $group;
            if ($group === '') {
                $warn($source::class . ' has a messageGroupLimit but no group, so it runs without a limit: '
                    . 'expected a string, number or enum from onGroup() or messageGroup');
                return [];
            }
            $limit = self::read($source, self::LIMIT, $arguments);
        }

        return $group === '' ? [] : [self::FIELD => ['group' => $group, 'groupLimit' => $limit]];
    }

    /** @return array{group?: string, groupLimit?: int|string|null} arguments for a Message */
    public static function fromPayload(string $payload): array
    {
        $fields = str_contains($payload, self::FIELD) ? json_decode($payload, true)[self::FIELD] ?? null : null;
        return isset($fields['group']) ? ['group' => $fields['group'], 'groupLimit' => $fields['groupLimit']] : [];
    }

    /**
     * A job may use messageGroup for something else, such as a model or a list of recipients. The result is then empty.
     *
     * @param list<mixed> $arguments
     */
    private static function groupOf(object $source, array $arguments = [], string $name = self::GROUP): string
    {
        $value = self::read($source, $name, $arguments);
        $isName = is_scalar($value) || ($value instanceof Stringable && !$value instanceof Arrayable);
        return $isName ? (string) $value : '';
    }

    private static function declaresLimit(object|string $source): bool
    {
        return method_exists($source, self::LIMIT) || self::property($source, self::LIMIT) !== null;
    }

    /**
     * Reads a public property, or else calls the method of the same name, or else reads a property of any visibility.
     *
     * @param list<mixed> $arguments
     */
    private static function read(object $source, string $name, array $arguments): mixed
    {
        $value = $source->$name ?? (method_exists($source, $name)
            ? (new ReflectionMethod($source, $name))->invokeArgs($source, $arguments)
            : self::property($source, $name));
        return match (true) {
            $value instanceof BackedEnum => $value->value,
            $value instanceof UnitEnum => $value->name,
            default => $value,
        };
    }

    /** Of a class, it returns the default value. */
    private static function property(object|string $source, string $name): mixed
    {
        for ($class = $source; $class !== false; $class = get_parent_class($class)) { // a parent's may be private
            if (property_exists($class, $name)) {
                $property = new ReflectionProperty($class, $name);
                return match (true) {
                    is_string($source) => $property->hasDefaultValue() ? $property->getDefaultValue() : null,
                    default => $property->isInitialized($source) ? $property->getValue($source) : null,
                };
            }
        }
        return $source->$name ?? null; // from __get()
    }

    private static function hasGroupMethod(object $job): bool
    {
        $method = method_exists($job, self::GROUP) ? new ReflectionMethod($job, self::GROUP) : null;
        return $method !== null && $method->isPublic() && $method->getNumberOfRequiredParameters() === 0;
    }
}
