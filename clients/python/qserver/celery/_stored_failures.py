"""Recognizes a task that stores the state FAILURE itself, and raises Ignore so that Celery does not overwrite it.

Task.replace raises Ignore too, so the exception alone means no failure. Only the exception leaves a child process, so
it carries the reason.
"""

from functools import cache, wraps
from typing import Any

from celery import states
from celery.utils.functional import maybe_list
from kombu.utils.encoding import safe_str

from .._commands import MAX_REASON, describe

_REASON = "_qserver_failure"  # an attribute of the task's request, and then of the exception


def stored_failure(holder: object) -> str | None:
    """Takes the task's request, or its Ignore after attach_stored_failure."""
    return getattr(holder, _REASON, None)


def attach_stored_failure(request: Any, ignore: Exception) -> None:
    setattr(ignore, _REASON, stored_failure(request))


@cache
def watch_stored_failures(backend_class: Any) -> None:
    """Call this before the pool forks."""
    original = backend_class.store_result

    @wraps(original)
    def store_result(backend: Any, *args: Any, **kwargs: Any) -> Any:
        _note_result(backend.app.current_task, *args, **kwargs)
        return original(backend, *args, **kwargs)

    backend_class.store_result = store_result


def _note_result(
    task: Any, task_id: object = None, result: object = None, state: object = None, *_args: object, **_kwargs: object,
) -> None:
    if task and task.request.id == task_id:
        reason = _describe_result(result)[:MAX_REASON] if state == states.FAILURE else None
        setattr(task.request, _REASON, reason)


def _describe_result(result: object) -> str:
    if isinstance(result, BaseException):
        return describe(result)
    if isinstance(result, dict) and "exc_type" in result:  # Celery's form of a stored exception
        parts = maybe_list(result.get("exc_message")) or ()
        return f"{result['exc_type']}: {' '.join(map(safe_str, parts))}"
    return "Ignore: the task has stored the state FAILURE"
