"""Keeps a result backend that refuses a write from repeating a task or ending the worker."""

import math
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import cache, wraps
from typing import Any

from celery import states
from celery.exceptions import Reject

from .._commands import MAX_REASON
from .._keeper import log
from ._faults import is_time_limit
from ._outage import SPENT, StoreDown, outage_of
from ._reasons import STORED_FAILURE, reason_for_result
from ._stores import Redis

_NOT_STARTED = "_qserver_not_started"  # an attribute of a task's request
_MAX_WAIT = 60  # seconds between attempts to write
_MAX_RELAPSES = 5  # times that a repeated write may take the backend down again
_MAX_DOUBT = 3600  # seconds for which a write is repeated although the backend accepts others


@cache
def adapt_backend(cls: Any) -> None:
    """Takes the class, because each thread has its own instance. Call this before the pool forks."""
    cls.store_result = _noting_states(cls.store_result)
    cls.mark_as_retry = _tolerating_errors(cls.mark_as_retry)
    if hasattr(cls, "_store_result"):
        cls._store_result = _waiting(cls._store_result, idempotent=True)
        cls.on_chord_part_return = _waiting(cls.on_chord_part_return, idempotent=False)


def _waiting(write: Callable[..., Any], idempotent: bool) -> Callable[..., Any]:
    """Repeats a write after an outage, so that a task that has run need not run again.

    The check may be wrong, so the write is also repeated while the check fails, at growing intervals.
    """
    @wraps(write)
    def wait_and_write(backend: Any, *args: Any, **kwargs: Any) -> Any:
        outage = outage_of(backend.app)
        if not outage or not (store := outage.store_of(backend)):
            return write(backend, *args, **kwargs)

        reconnected = recovered = False
        wait = relapses = 0
        waited_at = doubted_at = math.inf
        while True:
            began = time.monotonic()
            if idempotent:
                store.status.writing_at = began
            try:
                result = write(backend, *args, **kwargs)
            except (MemoryError, StoreDown):
                raise
            except BaseException as error:
                blame = store.blame(error) if isinstance(error, Exception) else None
                if not (blame or (wait and is_time_limit(error))) or store.in_transaction():  # a repeated write can hang
                    raise

                store.disconnect(backend)
                if not outage.refuses(store):
                    if reconnected or not (idempotent or isinstance(store, Redis)):  # Redis keeps a chord in a set
                        raise
                    reconnected = True  # the connection may have led to a master that has been replaced
                    continue

                request = getattr(backend.app.current_task, "request", None)
                if _is_start(backend, *args, **kwargs):  # result_backend_always_retry would repeat the backend's own error
                    if down := outage.give_back(request, store, blame[1] if blame else ""):
                        raise down from error
                    raise

                relapses += recovered
                if relapses == _MAX_RELAPSES:  # this write takes the store down, and another run would repeat it
                    if properties := getattr(request, "properties", None):
                        properties[SPENT] = True
                    raise
                if store.status.accepted_at > waited_at:  # the fault may be this result's own
                    doubted_at = min(doubted_at, began)
                    if began > doubted_at + _MAX_DOUBT:
                        raise

                if not wait:  # a pause for each attempt would starve the tasks that need no backend
                    outage.pause(request)
                reconnected, wait, waited_at = False, min(2 * wait or 1, _MAX_WAIT), time.monotonic()
                outage.wait(store, wait)
                recovered = not outage.refuses(store)
            else:
                if idempotent:  # for most backends, a chord's update writes nothing
                    store.status.accepted_at = max(store.status.accepted_at, began)
                return result

    return wait_and_write


def _is_start(
    backend: Any, _id: object = None, result: object = None, state: object = None, *_args: object, request: Any = None,
    **_: object,
) -> bool:
    """Reports whether a write is Celery's own of STARTED, for a task that can still return to its queue."""
    task = backend.app.current_task
    if not task or task.request is not request or request.is_eager:
        return False

    by_celery = isinstance(result, dict) and result.keys() == {"pid", "hostname"}  # a task may store STARTED too
    return bool(state == states.STARTED and by_celery and task.track_started and task.acks_late)


def _tolerating_errors(original: Callable[..., Any]) -> Callable[..., Any]:
    """Celery stores RETRY after it has sent the next try. An error there would bury a task that is still going on."""
    @wraps(original)
    def mark_as_retry(backend: Any, task_id: str, *args: Any, **kwargs: Any) -> Any:
        with surviving(f"store the state RETRY of task {task_id}"):
            return original(backend, task_id, *args, **kwargs)

    return mark_as_retry


def _noting_states(original: Callable[..., Any]) -> Callable[..., Any]:
    """Notes a task's own FAILURE, and releases a task whose STARTED cannot be stored, even if no outage is found.

    Celery handles the error of STARTED by storing FAILURE. Only an exception from this second store leaves its tracer.
    """
    @wraps(original)
    def store_result(backend: Any, *args: Any, **kwargs: Any) -> Any:
        request = kwargs.get("request")
        if reason := getattr(request, _NOT_STARTED, None):
            raise Reject(reason, requeue=True)

        _note_failure(backend.app.current_task, *args, **kwargs)
        try:
            return original(backend, *args, **kwargs)
        except Exception as error:
            if _is_start(backend, *args, **kwargs):
                setattr(request, _NOT_STARTED, f"cannot store the state STARTED: {type(error).__name__}: {error}")
            raise

    return store_result


def _note_failure(task: Any, task_id: object = None, result: object = None, state: object = None, *_: object, **__: object) -> None:
    if task and task.request.id == task_id:
        setattr(task.request, STORED_FAILURE, reason_for_result(result)[:MAX_REASON] if state == states.FAILURE else None)


@contextmanager
def surviving(action: str, recover: Callable[[Exception], None] | None = None) -> Iterator[None]:
    """Logs an error of the backend or an errback, which would end the worker if it reached the event loop."""
    try:
        yield
    except MemoryError:
        raise
    except Exception as error:
        log.exception("cannot %s", action)
        if recover:
            recover(error)
