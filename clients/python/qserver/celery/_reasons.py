"""The text that the server keeps of a task's failure."""

import re
from typing import Any

from celery.exceptions import Retry
from celery.utils.functional import maybe_list
from kombu.utils.encoding import safe_str

from .._commands import MAX_REASON, describe

# Why a task has stored the state FAILURE itself. It then raises Ignore, which alone means no failure: Task.replace raises
# it too. This is an attribute of the task's request, and then of that exception, because nothing else leaves a child process.
STORED_FAILURE = "_qserver_failure"
_CONTEXT = re.compile(r"(?m)^(.*)\n\nDuring handling of the above exception")


def expects(task: Any, error: object) -> bool:
    return bool(task.throws) and isinstance(error, task.throws)


def reason_for(error: object, traceback: str) -> str:
    # Task.retry accepts any object as exc.
    summary = _without_frames(error) if isinstance(error, BaseException) else str(error)
    return f"{summary}\n{traceback[-MAX_REASON // 2:]}"


def reason_for_retry(task: Any, retry: Retry, traceback: str) -> str | None:
    """Returns None for a retry without an unexpected exception, such as one that polls."""
    if retry.exc:
        return None if expects(task, retry.exc) else reason_for(retry.exc, traceback)
    handled = _CONTEXT.findall(traceback)  # only the text of __context__ survives the way from a child process
    return f"{handled[-1]}\n{traceback[-MAX_REASON // 2:]}" if handled else None


def reason_for_result(result: object) -> str:
    if isinstance(result, BaseException):
        return describe(result)
    if isinstance(result, dict) and "exc_type" in result:  # Celery's form of a stored exception
        parts = maybe_list(result.get("exc_message")) or ()
        return f"{result['exc_type']}: {' '.join(map(safe_str, parts))}"
    return "Ignore: the task has stored the state FAILURE"


def _without_frames(error: BaseException) -> str:
    frames = error.__traceback__  # the task's on_retry has yet to see them
    try:
        return describe(error.with_traceback(None))
    finally:
        error.with_traceback(frames)
