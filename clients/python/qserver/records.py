"""The values that the client takes and returns. Times are in seconds."""

from dataclasses import KW_ONLY, dataclass
from datetime import timedelta
from typing import Any, NamedTuple


class Message(NamedTuple):
    """A message to enqueue. A str body is encoded as UTF-8."""

    queue: str
    body: bytes | str
    delay: float | timedelta | None = None
    priority: int | None = None
    ttl: float | timedelta | None = None
    dedup: str | int | None = None
    trace: str | None = None


@dataclass(frozen=True)
class GroupedMessage:
    """A Message with a group, a key or both. group_limit is a number, "ordered" or "none"."""

    queue: str
    body: bytes | str
    delay: float | timedelta | None = None
    priority: int | None = None
    ttl: float | timedelta | None = None
    dedup: str | int | None = None
    trace: str | None = None
    _: KW_ONLY
    group: str | int | None = None
    group_limit: int | str | None = None
    key: str | int | None = None


class Job(NamedTuple):
    """One delivery of a message. attempt starts at 1."""

    queue: str
    body: bytes
    id: int
    receipt: int
    attempt: int
    trace: str
    previous_error: str

    # Programs unpack this tuple, so these are not fields.
    @property
    def group(self) -> str:
        """The name of the job's group, or an empty string."""
        return self.names[0] if isinstance(self, Reserved) else ""

    @property
    def key(self) -> str:
        """The job's key, or an empty string."""
        return self.names[1] if isinstance(self, Reserved) else ""


class Reserved(Job):
    """A job with the details that are not among its fields."""

    names = "", ""  # group and key
    ordered = False  # by its own group_limit, or its queue's
    enqueued_ms = 0  # Unix time, by the server's clock
    probed: Any = None  # the reply to reserve_batch's probe
    revoked_id = ""  # the ID of a Celery task that must not run


def public(job: Job) -> Job:
    """Returns the job as applications get it: a plain Job, unless it has a group or key."""
    return job if job.group or job.key else Job(*job)


class Counts(NamedTuple):
    """The number of a queue's messages in each state."""

    ready: int
    reserved: int
    delayed: int
    dead: int
