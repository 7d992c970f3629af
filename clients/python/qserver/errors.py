"""The package's exceptions. Invalid arguments raise ValueError or TypeError instead."""

from datetime import timedelta

from ._commands import MAX_DELAY


class Error(Exception):
    """The base class."""


class Unavailable(Error):
    """No server could run the command in time."""


class OutcomeUnknown(Unavailable):
    """An enqueue, a cancellation or a purge was not confirmed.

    It may have taken effect, unless the message says that nothing was sent.
    """


class Refused(Error):
    """The command was refused. If it is an enqueue, the message is not stored."""


class NotStored(Refused):
    """The queue is full or paused."""


class BatchExists(Refused):
    """An unfinished batch has the name."""


class BatchNotFound(Refused):
    """The batch has finished, or was never opened."""


class BatchAborted(Refused):
    """The batch cannot be closed because it was aborted, or cannot be joined because it was canceled."""


class TooLarge(Refused):
    """The body exceeds the server's -max-item-size."""


class PermissionDenied(Refused):
    """The user lacks a permission."""


class AuthenticationFailed(Refused):
    """At every host, the credentials are wrong or missing, or the server's certificate is not trusted."""


class BulkError(Error):
    """Not all messages were confirmed. stored and errors are keyed by input position.

    A message in neither was not sent or, in add_many, found its key taken.
    """

    def __init__(self, stored: dict[int, int | None], errors: dict[int, Error]) -> None:
        super().__init__(stored, errors)
        self.stored, self.errors = stored, errors

    def __str__(self) -> str:
        index = self._main_index()
        return f"{len(self.stored)} messages were confirmed; the error at index {index} is: {self.errors[index]}"

    def _main_index(self) -> int:
        """An unknown outcome comes first, because a refusal would suggest that the other messages are not stored."""
        return min(self.errors, key=lambda index: (not isinstance(self.errors[index], Unavailable), index))


class PermanentError(Exception):
    """A Worker's handler raises this to make its job a dead letter at once.

    Like RetryLater, it is not an Error, so code that catches the package's own errors lets it pass.
    """


class RetryLater(Exception):
    """A Worker's handler raises this to run its job again after delay seconds, without using an attempt."""

    def __init__(self, delay: float | timedelta) -> None:
        try:
            self.delay = delay.total_seconds() if isinstance(delay, timedelta) else delay
            valid = 0 < self.delay <= MAX_DELAY  # without a delay, the job would stay at the front of its queue
        except TypeError:
            raise TypeError(f"delay must be a number of seconds or a timedelta, not {delay!r}") from None
        if not valid:
            raise ValueError(f"delay must be positive and at most ten years, not {delay!r}")
        super().__init__(self.delay)
