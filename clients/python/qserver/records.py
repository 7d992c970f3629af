"""The values that the client takes and returns. Times are in seconds."""

from dataclasses import KW_ONLY, dataclass
from datetime import UTC, datetime, timedelta
from typing import Any, NamedTuple

from . import _loss
from ._privacy import record_repr


class Message(NamedTuple):
    """A message to enqueue. A str body is encoded as UTF-8."""

    queue: str
    body: bytes | str
    delay: float | timedelta | None = None
    priority: int | None = None
    ttl: float | timedelta | None = None
    dedup: str | int | None = None
    trace: str | None = None

    def __repr__(self) -> str:
        return record_repr("Message", self._asdict())

    def __sentry_repr__(self) -> str:
        """Sentry would otherwise record a tuple's items."""
        return repr(self)


@dataclass(frozen=True)
class GroupedMessage:
    """A Message with a group, a key, a batch or a due time. group_limit is a number, "ordered" or "none"."""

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
    batch: str | None = None
    at: datetime | None = None

    def __repr__(self) -> str:
        return record_repr("GroupedMessage", vars(self))


@dataclass(frozen=True)
class BatchStatus:
    """A batch's progress or result. total is the sum of pending, done, dead and removed."""

    batch: str  # its reference
    id: int
    state: str  # "open", "closed" or "aborted"
    total: int
    pending: int
    done: int
    dead: int
    removed: int
    succeeded: bool
    opened_ms: int  # Unix time
    canceled: bool = False


class Job(NamedTuple):
    """One delivery of a message. attempt starts at 1. The defaults are for tests that call a handler."""

    queue: str
    body: bytes
    id: int = 0
    receipt: int = 0
    attempt: int = 1
    trace: str = ""
    previous_error: str = ""

    # Programs unpack this tuple, so these are not fields.
    @property
    def group(self) -> str:
        """The name of the job's group, or an empty string."""
        return self.names[0] if isinstance(self, Reserved) else ""

    @property
    def key(self) -> str:
        """The job's key, or an empty string."""
        return self.names[1] if isinstance(self, Reserved) else ""

    @property
    def batch(self) -> str | None:
        """The reference of the unfinished batch that the job belongs to."""
        return self.member_of if isinstance(self, Reserved) else None

    @property
    def batch_result(self) -> BatchStatus | None:
        """The final status of the batch whose callback this job is."""
        return self.callback_of if isinstance(self, Reserved) else None

    @property
    def last_attempt(self) -> bool:
        """Whether a failure makes the job a dead letter. It is never true in a queue without max_deliveries."""
        return isinstance(self, Reserved) and 0 < self.max_deliveries <= self.attempt

    @property
    def enqueued_at(self) -> datetime:
        """When the server stored the message, by its clock. For a job that a test has made, it is the present."""
        return datetime.fromtimestamp(self.enqueued_ms / 1000, UTC) if isinstance(self, Reserved) else datetime.now(UTC)

    def is_lost(self) -> bool:
        """Tells a Worker's handler whether its job was canceled, has lost its lease or must end for a shutdown.

        It sends no request. After True the job is not acked, so the handler can simply return.
        """
        return _loss.is_lost(self)

    def __repr__(self) -> str:
        return record_repr("Job", self._asdict())

    def __sentry_repr__(self) -> str:
        """Sentry would otherwise record a tuple's items."""
        return repr(self)


class Reserved(Job):
    """A job with the details that are not among its fields."""

    names = "", ""  # group and key
    member_of: str | None = None
    callback_of: BatchStatus | None = None
    ordered = False  # by its own group_limit, or its queue's
    at_limit = False  # a group's limit or max_reserved may hold back another job until this one is settled
    enqueued_ms = 0  # Unix time, by the server's clock
    max_deliveries = 0  # its queue's
    probed: Any = None  # the reply to reserve_batch's probe
    revoked_id = ""  # the ID of a Celery task that must not run


class Counts(NamedTuple):
    """The number of a queue's messages in each state."""

    ready: int
    reserved: int
    delayed: int
    dead: int
