"""The count that declaring a queue returns."""

from collections.abc import Callable
from contextvars import ContextVar
from functools import wraps
from typing import Any

from ..client import Client
from ..errors import Error

_discarded = ContextVar("qserver_count_discarded", default=False)


def without_count(original: Callable[..., Any]) -> Callable[..., Any]:
    """Wraps kombu's Queue.declare, which passes the count only to on_declared.

    Every producer and worker calls it, and must neither wait for a count nor need the permission for one.
    """
    @wraps(original)
    def declare(queue: Any, *args: Any, **kwargs: Any) -> Any:
        token = _discarded.set(not queue.on_declared)
        try:
            return original(queue, *args, **kwargs)
        finally:
            _discarded.reset(token)

    return declare


def declared_count(client: Client, queue: str) -> int | None:
    """Returns None if the count is unknown. The declaration still succeeds, because the server needs none."""
    if _discarded.get():
        return None

    try:
        return client.counts(queue).ready
    except Error:
        return None
