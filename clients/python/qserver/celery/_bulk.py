"""Publishing, singly or pipelined."""

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field

from ..client import Client
from ..records import Message


@dataclass
class _Batch:
    client: Client | None = None
    messages: list[Message] = field(default_factory=list)
    open: bool = True  # an asyncio task can inherit the batch and outlive the block


_current: ContextVar[_Batch | None] = ContextVar("qserver_bulk", default=None)


@contextmanager
def bulk() -> Iterator[None]:
    """Collects the tasks that the block sends, and pipelines them when it ends. If the block raises, none is sent.

    Raises qserver.BulkError unless all are stored.
    """
    batch = _Batch()
    token = _current.set(batch)
    try:
        yield
    finally:
        batch.open = False
        _current.reset(token)
    if batch.client:
        batch.client.enqueue_many(batch.messages)


def publish(client: Client, message: Message) -> None:
    batch = _current.get()
    if not batch or not batch.open:
        client.enqueue(**message._asdict())
    elif batch.client and batch.client.url != client.url:
        raise ValueError("all tasks in a bulk() block must use the same broker")
    else:
        batch.client = client
        batch.messages.append(message)
