"""The text that the server keeps of a task's failure."""

import re
from typing import Any

from celery.exceptions import Retry

from .._commands import MAX_REASON, describe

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


def _without_frames(error: BaseException) -> str:
    frames = error.__traceback__  # the task's on_retry has yet to see them
    try:
        return describe(error.with_traceback(None))
    finally:
        error.with_traceback(frames)
