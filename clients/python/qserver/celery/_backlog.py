"""Drops the tasks that lost their lease, met an outage or were canceled while they waited in the worker.

The server delivers them again, unless they were canceled.
"""

from collections import deque
from collections.abc import Callable, Sequence
from contextvars import ContextVar
from functools import cache
from typing import Any

from celery.worker import state
from celery.worker.request import Request

from ._outage import outage_of

# What celery-batches is passing to the pool.
_batch: ContextVar[Sequence[Request]] = ContextVar("qserver_batch", default=())


def request_of(accept_callback: object) -> Request | None:
    """Returns the request that a call of the pool runs, or None if a Strategy or an extension calls the pool itself."""
    owner = getattr(accept_callback, "__self__", None)
    return owner if isinstance(owner, Request) else None


def drop_if_lost(*requests: Request) -> bool:
    """Releases requests that can only run together if one must not start.

    It stores no state and sends no signal.
    """
    if (delay := _release_delay(requests)) is None:
        return False

    for request in requests:
        request.message.channel.requeue(request.message.job, delay)
        state.reserved_requests.discard(request)
        if state.requests.get(request.id) is request:  # its redelivery has the same ID
            state.requests.pop(request.id, None)
    return True


def _release_delay(requests: Sequence[Request]) -> float | None:
    """Returns None if all may start."""
    delay = 0.0
    for request in requests:
        message = request.message
        if message.channel.must_not_start(message):
            return 0

        # A store may have gone down since the task arrived. Nobody else would run a task that has been acked.
        if outage := outage_of(request.app):
            passing = outage.pass_over(message.job.previous_error, request.task.acks_late)
            if passing > delay and message.channel.holds(message):
                delay = passing
    return delay or None


class Outbound(deque[Any]):
    """Replaces the prefork pool's queue of calls that wait for a child."""

    def __init__(self, pool: Any) -> None:
        super().__init__(pool.outbound_buffer)
        self._semaphore = pool._putlock

    def append(self, call: Any) -> None:
        if batch := _batch.get():
            call.qserver_batch = batch
        super().append(call)

    def popleft(self) -> Any:
        while True:
            call = super().popleft()
            request = request_of(call._accept_callback)
            requests = [request] if request else getattr(call, "qserver_batch", [])
            if call._accepted or not drop_if_lost(*requests):
                if request:
                    request.message.committed = True
                return call

            call.discard()
            if request:
                self._semaphore.release()


def watch_batches(task: Any) -> None:
    """Tells the pool which requests are in each batch of a celery-batches task."""
    for cls in type(task).__mro__:
        # A subclass's flush may split its requests into several batches.
        if cls.__module__ == "celery_batches" and "flush" in vars(cls):
            _watch_flush(cls)


@cache
def _watch_flush(cls: Any) -> None:
    original = cls.flush

    def flush(task: Any, requests: Sequence[Request]) -> Any:
        token = _batch.set(requests)
        try:
            return original(task, requests)
        finally:
            _batch.reset(token)

    cls.flush = flush


def apply_batch(on_apply: Callable[..., Any], target: Any, args: Any, kwargs: Any, **options: Any) -> Any:
    """Passes a Strategy's call to an in-process pool. A batch that is dropped calls none of its callbacks."""
    if not (batch := _batch.get()):
        return on_apply(target, args, kwargs, **options)

    dropped = False

    def unless_dropped(function: Callable[..., Any] | None) -> Callable[..., Any]:
        return lambda *args, **kwargs: function(*args, **kwargs) if function and not dropped else None

    def accept(*details: object) -> None:
        nonlocal dropped
        dropped = drop_if_lost(*batch)
        unless_dropped(options.get("accept_callback"))(*details)

    callbacks = {"accept_callback": accept, "callback": unless_dropped(options.get("callback"))}
    return on_apply(unless_dropped(target), args, kwargs, **options | callbacks)
