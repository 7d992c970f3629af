"""Keeps an outage of the result backend from failing a backlog or ending the worker.

A worker whose Redis is both broker and backend gets no tasks while it is down. On qserver, they keep arriving.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import cache, wraps
from typing import Any

from celery import states
from celery._state import get_current_task
from celery.exceptions import Reject
from celery.worker import state as worker_state

from .._keeper import log
from ._options import is_configured

# These are attributes of a task's request.
_STORED = "_qserver_stored"
_NOT_STARTED = "_qserver_not_started"


def wait_for_redis(app: Any, stopping: Callable[[], bool]) -> None:
    """Turns result_backend_always_retry on for Redis, unless the application has set it.

    The database backend would also retry permanent errors forever, such as a result that is too large.
    """
    backend_class = app.backend.__class__
    is_redis = any(cls.__module__ == "celery.backends.redis" for cls in backend_class.__mro__)
    if not is_redis:
        return

    if not is_configured(app, "result_backend_always_retry", "CELERY_RESULT_BACKEND_ALWAYS_RETRY"):
        app.conf.result_backend_always_retry = True  # for the instances of other threads
        app.backend.always_retry = True
        _watch_retries(backend_class, stopping)

    if app.backend.always_retry:
        _wait_before_chords(backend_class)


@cache
def _watch_retries(backend_class: Any, stopping: Callable[[], bool]) -> None:
    """Logs Celery's silent retries, and lets only those of a running task delay a warm shutdown."""
    original = backend_class.exception_safe_to_retry

    @wraps(original)
    def exception_safe_to_retry(backend: Any, exc: Exception) -> bool:
        if not original(backend, exc):
            return False
        if worker_state.should_terminate:  # Celery cannot kill a pool's threads
            return False
        if stopping() and not get_current_task():
            return False

        log.warning("waiting for the result backend: %s", exc)
        return True

    backend_class.exception_safe_to_retry = exception_safe_to_retry


@cache
def _wait_before_chords(backend_class: Any) -> None:
    """Celery never retries the update of a chord, which is the only write of a member that ignores its result."""
    original = backend_class.on_chord_part_return

    @wraps(original)
    def on_chord_part_return(backend: Any, request: Any, *args: Any, **kwargs: Any) -> Any:
        if request.id and not getattr(request, _STORED, False):
            backend.get_task_meta(request.id, cache=False)  # a read is retried until the backend answers
        return original(backend, request, *args, **kwargs)

    backend_class.on_chord_part_return = on_chord_part_return


@cache
def tolerate_unstored_retries(backend_class: Any) -> None:
    """Celery stores RETRY after it has sent the next try. An error there would bury a task that is still going on."""
    original = backend_class.mark_as_retry

    @wraps(original)
    def mark_as_retry(backend: Any, task_id: str, *args: Any, **kwargs: Any) -> Any:
        with surviving(f"store the state RETRY of task {task_id}"):
            return original(backend, task_id, *args, **kwargs)

    backend_class.mark_as_retry = mark_as_retry


@contextmanager
def releasing_unstarted(request: Any, state: object) -> Iterator[None]:
    """Surrounds each store of a state, and releases a task that Celery would fail because it cannot store STARTED.

    Celery handles that error by storing FAILURE. Only an exception from this second store leaves its tracer.
    """
    if reason := getattr(request, _NOT_STARTED, None):
        raise Reject(reason, requeue=True)

    task = get_current_task()
    if not task or task.request is not request or request.is_eager:
        yield
        return

    is_start = task.track_started and state == states.STARTED and not getattr(request, _STORED, False)
    setattr(request, _STORED, True)
    try:
        yield
    except Exception as error:
        if is_start and task.acks_late:
            setattr(request, _NOT_STARTED, f"cannot store the state STARTED: {type(error).__name__}: {error}")
        raise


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
