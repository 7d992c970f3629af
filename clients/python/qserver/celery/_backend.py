"""Keeps a result backend that refuses a write from repeating a task or ending the worker."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import cache, wraps
from typing import Any

from celery import states
from celery._state import get_current_task
from celery.exceptions import Reject

from .._keeper import log
from ._outage import StoreDown, outage_of
from ._stores import Redis

_NOT_STARTED = "_qserver_not_started"  # an attribute of a task's request


@cache
def wait_for_backend(backend_class: Any) -> None:
    """Repeats a write after an outage, so that a task that has run need not run again."""
    if hasattr(backend_class, "_store_result"):
        backend_class._store_result = _waiting(backend_class._store_result, idempotent=True)
        backend_class.on_chord_part_return = _waiting(backend_class.on_chord_part_return, idempotent=False)


def _waiting(write: Callable[..., Any], idempotent: bool) -> Callable[..., Any]:
    @wraps(write)
    def wait_and_write(backend: Any, *args: Any, **kwargs: Any) -> Any:
        reconnected = False
        while True:
            try:
                return write(backend, *args, **kwargs)
            except (MemoryError, StoreDown):
                raise
            except Exception as error:
                outage = outage_of(backend.app)
                store = outage.store_of(backend) if outage else None
                if not outage or not store or store.in_transaction():
                    raise

                store.status.used = True
                store.disconnect(backend)
                if outage.is_down(store):
                    if _is_start(*args, **kwargs):  # result_backend_always_retry would repeat the backend's own error
                        raise StoreDown(f"{store.name} cannot store the state STARTED", requeue=True) from error
                    outage.wait(store)
                    reconnected = False
                elif not reconnected and (idempotent or isinstance(store, Redis)):  # Redis keeps a chord in a set
                    reconnected = True  # the connection may have led to a master that has been replaced
                else:
                    raise

    return wait_and_write


def _is_start(
    _id: object = None, result: object = None, state: object = None, *_args: object, request: Any = None, **_: object,
) -> bool:
    """Reports whether a write is Celery's own of STARTED, for a task that can still return to its queue."""
    task = get_current_task()
    if not task or task.request is not request or request.is_eager:
        return False

    by_celery = isinstance(result, dict) and result.keys() == {"pid", "hostname"}  # a task may store STARTED too
    return bool(state == states.STARTED and by_celery and task.track_started and task.acks_late)


@cache
def tolerate_unstored_retries(backend_class: Any) -> None:
    """Celery stores RETRY after it has sent the next try. An error there would bury a task that is still going on."""
    original = backend_class.mark_as_retry

    @wraps(original)
    def mark_as_retry(backend: Any, task_id: str, *args: Any, **kwargs: Any) -> Any:
        with surviving(f"store the state RETRY of task {task_id}"):
            return original(backend, task_id, *args, **kwargs)

    backend_class.mark_as_retry = mark_as_retry


@cache
def release_unstarted(backend_class: Any) -> None:
    """Releases a task that Celery would fail because it cannot store STARTED, even if no outage is found.

    Celery handles that error by storing FAILURE. Only an exception from this second store leaves its tracer.
    """
    original = backend_class.store_result

    @wraps(original)
    def store_result(backend: Any, *args: Any, **kwargs: Any) -> Any:
        request = kwargs.get("request")
        if reason := getattr(request, _NOT_STARTED, None):
            raise Reject(reason, requeue=True)

        try:
            return original(backend, *args, **kwargs)
        except Exception as error:
            if _is_start(*args, **kwargs):
                setattr(request, _NOT_STARTED, f"cannot store the state STARTED: {type(error).__name__}: {error}")
            raise

    backend_class.store_result = store_result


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
