"""Keeps a canceled running task from succeeding, failing or replacing itself.

Its run ends with Canceled instead, and the worker then ends the task: see _canceled_tasks.
"""

from collections.abc import Callable
from functools import cache, wraps
from typing import Any

from billiard.einfo import ExceptionInfo
from celery import Task, states
from celery.app.trace import task_has_custom
from celery.exceptions import Ignore, Retry, TaskRevokedError

from ._backend import surviving
from ._cancellation import known_canceled, note_continued, was_canceled
from ._in_place import withholding_retries

REASON = "canceled"


class Canceled(Ignore):
    """Takes the place of a task's outcome. Celery's tracer stores nothing for it."""


def watch_cancellation(task: Any) -> None:
    """Wraps the function that Celery's tracer calls. Call this before the pool forks."""
    _watch_replace()
    if task_has_custom(task, "before_start"):
        _watch_before_start(task)
    if task_has_custom(task, "__call__"):
        _watch_call(task.__class__)
        return

    original: Callable[..., Any] = task.run

    @wraps(original)
    def run(*args: Any, **kwargs: Any) -> Any:
        return _run(task, lambda: original(*args, **kwargs), args, kwargs)

    task.run = run


def _watch_before_start(task: Any) -> None:
    original: Callable[..., Any] = task.before_start

    @wraps(original)
    def before_start(*args: Any, **kwargs: Any) -> None:
        try:
            with withholding_retries(task, task.request):
                original(*args, **kwargs)
        except Retry:
            if not known_canceled(task.request):  # otherwise no retry was sent, and _run ends the task
                raise

    task.before_start = before_start


@cache
def _watch_call(cls: Any) -> None:
    original = cls.__call__

    @wraps(original)
    def call(task: Any, /, *args: Any, **kwargs: Any) -> Any:
        return _run(task, lambda: original(task, *args, **kwargs), args, kwargs)

    cls.__call__ = call


def _run(task: Any, body: Callable[[], Any], args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
    request = task.request
    try:
        with withholding_retries(task, request):
            result = None if known_canceled(request) else body()
        if not known_canceled(request):
            return result
    except Canceled:  # the task has called itself
        raise
    except Ignore:  # it counts as a success
        if not known_canceled(request):
            raise
    except Exception:
        if not was_canceled(task, briefly=True):
            raise

    _call_handlers(task, args, kwargs)
    raise Canceled(REASON)


def _call_handlers(task: Any, args: tuple[Any, ...], kwargs: dict[str, Any]) -> None:
    """Celery calls none after Ignore, but that is where a task releases its locks, as with celery-once."""
    error, task_id = TaskRevokedError(REASON), task.request.id
    try:
        raise error
    except TaskRevokedError:
        details = ExceptionInfo()

    with surviving(f"call on_failure of task {task_id}"):
        task.on_failure(error, task_id, args, kwargs, details)
    with surviving(f"call after_return of task {task_id}"):
        task.after_return(states.REVOKED, error, task_id, args, kwargs, None)


@cache
def _watch_replace() -> None:
    """A replacement can be a chain or a group, whose first messages have other IDs."""
    original = Task.replace

    @wraps(original)
    def replace(task: Any, sig: Any) -> Any:
        if sig.get("subtask_type") and was_canceled(task):
            raise Ignore(REASON)

        try:
            return original(task, sig)
        except Ignore:
            note_continued(task.request)
            raise

    Task.replace = replace
