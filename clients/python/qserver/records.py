"""The values that the client takes and returns. Times are in seconds."""

from datetime import timedelta
from typing import NamedTuple


class Message(NamedTuple):
    """A message to enqueue. A str body is encoded as UTF-8."""

    queue: str
    body: bytes | str
    delay: float | timedelta | None = None
    priority: int | None = None
    ttl: float | timedelta | None = None
    dedup: str | int | None = None
    trace: str | None = None


class Job(NamedTuple):
    """One delivery of a message. attempt starts at 1."""

    queue: str
    body: bytes
    id: int
    receipt: int
    attempt: int
    trace: str
    previous_error: str


class Counts(NamedTuple):
    """The number of a queue's messages in each state."""

    ready: int
    reserved: int
    delayed: int
    dead: int
