"""What a task remembers of outages: a note at the end of its error, which the server returns with each delivery.

An ordinary failure replaces the error, and so the note. The rule is in docs/store-outages.md.
"""

import re
import time

from .._commands import MAX_REASON
from ._faults import READ_ONLY

WAITS = 60, 240, 960, 3840, 18000  # seconds after each give-back, until the task runs in spite of the check
DELAYS = 5, 10, 15, 20, 25  # seconds until a worker looks at it again
MAX_SUMMARY = 170  # characters
_NOTE = re.compile(r"(?:\A|\n)waiting for (\w+): (.*)\ngive-back ([1-5]) at (\d+)(?: for reads)?\Z", re.ASCII)


class GiveBacks:
    def __init__(self, previous_error: str | None) -> None:
        error = previous_error or ""
        note = _NOTE.search(error)
        self.earlier_error = error[:note.start()] if note else error
        self.store = note[1] if note else None  # the hint of the store that it waits for
        self.count = int(note[3]) if note else 0
        self.time = int(note[4]) if note else 0  # Unix time of the last one
        self.writes = bool(note and READ_ONLY.search(note[2]))  # the store has refused its write
        self.next = self.count + 1 if self.count < len(WAITS) else None  # the number of the next one, if any is left

    def waits(self, succeeded_at: float) -> bool:
        """Reports whether the task stays unrun while its store is down.

        A run that would use an attempt needs a sign that the check is wrong: succeeded_at is the Unix time of the
        worker's last success.
        """
        if not self.count:
            return False

        spared = self.count == len(WAITS) and int(succeeded_at) <= self.time
        return spared or time.time() < self.time + WAITS[self.count - 1]

    def next_error(self, store: str, error: str) -> str:
        """Returns the task's error with the next note. An earlier error stays in front, because other code reads it."""
        summary = error.partition("\n")[0]
        if len(summary) > MAX_SUMMARY:
            summary = summary[:MAX_SUMMARY] + "..."

        note = f"waiting for {store}: {summary}\ngive-back {self.next} at {int(time.time())}".encode(errors="replace")
        earlier = self.earlier_error.encode(errors="replace")[:MAX_REASON - len(note) - 1]
        return (earlier + b"\n" + note if earlier else note).decode(errors="ignore")
