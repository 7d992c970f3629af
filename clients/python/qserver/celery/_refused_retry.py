"""Lets a task's message take the place of a retry that could not be stored.

That message's body still has the old count of retries. The new one therefore travels in its failure reason, which the
server returns with the next delivery.
"""

import re
from typing import Any, NamedTuple

from .._commands import describe
from ..records import Job

_ATTRIBUTE = "_qserver_retry"  # of the exception, because nothing else leaves a child process
_RETRIES = re.compile(r"RetryRefused: .*\nRetries: (\d+)\n")


class RefusedRetry(NamedTuple):
    task_id: str | None
    delay: float | None
    reason: str


def note_refusal(
    error: Exception, headers: dict[str, Any], delay: float | None, task_error: BaseException | None,
) -> None:
    """Attaches a RefusedRetry to the error of a publish, if the message is a retry."""
    if retries := headers.get("retries"):
        refusal = str(error).replace("\n", " ")
        cause = describe(task_error) if task_error else ""
        reason = f"RetryRefused: {refusal}\nRetries: {retries}\n{cause}"
        setattr(error, _ATTRIBUTE, RefusedRetry(headers.get("id"), delay, reason))


def refused_retry(error: Exception, task_id: str) -> RefusedRetry | None:
    retry: RefusedRetry | None = getattr(error, _ATTRIBUTE, None)
    return retry if retry and retry.task_id == task_id else None


def restore_retries(headers: dict[str, Any], job: Job) -> None:
    """Gives a released message the count of the retry that it replaces, unless it was redriven since."""
    match = _RETRIES.match(job.previous_error or "")
    if match and job.attempt > 1:
        headers["retries"] = int(match[1])
