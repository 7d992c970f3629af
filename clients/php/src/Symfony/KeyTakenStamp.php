<?php

declare(strict_types=1);

namespace Qserver\Symfony;

use Symfony\Component\Messenger\Stamp\NonSendableStampInterface;

/** Marks a unique message that was not stored, because an unfinished one has its key. */
final class KeyTakenStamp implements NonSendableStampInterface
{
}
