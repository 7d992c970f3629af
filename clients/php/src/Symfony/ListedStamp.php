<?php

declare(strict_types=1);

namespace Qserver\Symfony;

use Qserver\Internal\ListedMessage;
use Symfony\Component\Messenger\Stamp\NonSendableStampInterface;

/**
 * Ties an envelope to a message that was read without reserving it.
 *
 * @internal
 */
final class ListedStamp implements NonSendableStampInterface
{
    public function __construct(public readonly ListedMessage $message)
    {
    }
}
