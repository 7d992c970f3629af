"""Publishing, singly or pipelined."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field

from celery.exceptions import Ignore, Retry

from .._pool import Limits, call_limits, limited
from ..client import Client
from ..records import GroupedMessage


@dataclass
class _Batch:
    client: Client | None = None
    messages: list[tuple[GroupedMessage, bool]] = field(default_factory=list)  # each with whether it is unique
    limits: Limits | None = None  # those of the last task
    followers: list[Callable[[], None]] = field(default_factory=list)  # see after_bulk
    open: bool = True  # an asyncio task can inherit the batch and outlive the block


_current: ContextVar[_Batch | None] = ContextVar("qserver_bulk", default=None)


@contextmanager
def bulk() -> Iterator[None]:
    """Collects the tasks that the block sends, and pipelines them when it ends. If the block raises, none is sent.

    Raises qserver.BulkError unless all are stored. A nested block passes its tasks to the outer one.
    """
    batch = _Batch()
    token = _current.set(batch)
    try:
        try:
            yield
        finally:
            batch.open = False
            _current.reset(token)
    except (Retry, Ignore):  # Task.retry and Task.replace raise these after they publish the task's successor
        _send(batch)
        raise
    _send(batch)


def _send(batch: _Batch) -> None:
    if batch.client:
        with limited(batch.limits):
            if (outer := _current.get()) and outer.open:
                for message, unique in batch.messages:
                    publish(batch.client, message, unique)
            else:
                batch.client._store(batch.messages)

    for follower in batch.followers:
        after_bulk(follower)


def after_bulk(follower: Callable[[], None]) -> None:
    """Calls it once the tasks of the enclosing bulk() blocks are stored, and never if they are not."""
    if (batch := _current.get()) and batch.open:
        batch.followers.append(follower)
    else:
        follower()


def publish(client: Client, message: GroupedMessage, unique: bool) -> None:
    batch = _current.get()
    if not batch or not batch.open:
        (client.add if unique else client.enqueue)(**vars(message))
    elif batch.client and batch.client.url != client.url:
        raise ValueError("all tasks in a bulk() block must use the same broker")
    else:
        batch.client, batch.limits = client, call_limits.get()
        batch.messages.append((message, unique))
