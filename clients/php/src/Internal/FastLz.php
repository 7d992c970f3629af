<?php

declare(strict_types=1);

namespace Qserver\Internal;

use UnexpectedValueException;

/**
 * Decompresses FastLZ levels 1 and 2, which ext-memcached uses by default but does not expose.
 *
 * @internal
 */
final class FastLz
{
    private const FAR_DISTANCE = 8191;

    /** Each instruction starts with three bits of match length, 0 for literals, and five bits of distance or count. */
    public static function decompress(string $input): string
    {
        $position = 0;
        $next = static function () use ($input, &$position): int {
            return ord($input[$position++] ?? throw new UnexpectedValueException('truncated FastLZ data'));
        };

        $first = $next(); // always literals, so its length bits hold the level
        $level2 = $first >> 5 === 1;

        $output = '';
        for ($opcode = $first & 31; $opcode >= 0; $opcode = $position < strlen($input) ? $next() : -1) {
            $length = $opcode >> 5;
            if ($length === 0) {
                $output .= substr($input, $position, $opcode + 1);
                $position += $opcode + 1;
                continue;
            }

            for ($more = $length === 7; $more; $more = $level2 && $byte === 255) {
                $byte = $next();
                $length += $byte;
            }

            $distance = ($opcode & 31) << 8 | $next();
            if ($level2 && $distance === self::FAR_DISTANCE) {
                $distance += $next() << 8 | $next();
            }
            if ($distance >= strlen($output)) {
                throw new UnexpectedValueException('corrupt FastLZ data');
            }

            $output .= str_pad('', $length + 2, substr($output, -$distance - 1, $length + 2)); // repeats on overlap
        }
        return $output;
    }
}
