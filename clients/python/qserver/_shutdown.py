"""A worker's shutdown deadline."""

import math
import os
import time

GRACE = 5  # seconds from the deadline until a handler is abandoned
POLL = 0.1  # seconds between checks, because a signal handler cannot safely wake a thread
_REPEAT = 0.5  # seconds. A wrapper may pass on a Ctrl-C that has already arrived


class Abandoned(BaseException):
    """Takes the main thread back from a handler that has ignored the deadline."""


class Shutdown:
    """Its methods are safe in any thread and in signal handlers."""

    def __init__(self, timeout: float | None) -> None:
        if timeout is not None and not timeout >= 0:
            raise ValueError("shutdown_timeout must not be negative")
        self.timeout = timeout
        self.begun = False
        self._deadline = self._first_signal = math.inf
        self._pid = 0

    def begin(self) -> None:
        self._end_within(math.inf if self.timeout is None else self.timeout)

    def note_signal(self) -> None:
        self._first_signal = min(self._first_signal, time.monotonic())
        if time.monotonic() - self._first_signal > _REPEAT:
            self._end_within(0)
        else:
            self.begin()

    def overdue(self, by: float = 0) -> bool:
        """It is false in a job's forked child: if that stopped early, the worker would ack the unfinished job."""
        return self.begun and time.monotonic() >= self._deadline + by and self._pid == os.getpid()

    def _end_within(self, seconds: float) -> None:
        self._deadline, self._pid = min(self._deadline, time.monotonic() + seconds), os.getpid()
        self.begun = True
