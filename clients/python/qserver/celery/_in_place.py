"""Writes a retry into its task's own message, which so keeps its key, its place in an ordered group and its batch.

That ends the reservation, so the retry is withheld until the task's function has returned. The process that ran the
task then sends it, before Celery stores a state. If the server does not take it, it is sent as a new message.
"""

import time
import traceback
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from contextvars import ContextVar
from functools import cache, partial, wraps
from typing import Any, Self

from celery import Task
from celery.exceptions import Ignore, Reject, Retry

from .. import _commands as commands
from .._keeper import log
from ..client import Client
from ..errors import Refused
from ..records import GroupedMessage
from ._bulk import after_bulk
from ._cancellation import Lease, carries_id, known_canceled, lease_of, note_continued, server_of
from ._ledger import ledger
from ._reasons import reason_for, reason_for_retry

Rewrite = Callable[[GroupedMessage], bool]  # tries to put a message in the place of the running task's
Send = Callable[[Rewrite | None], None]  # publishes a message, unless the Rewrite takes it


class _Run:
    """Every task runs inside one, so it is a class: a generator costs several times as much."""

    retrying = False  # Task.retry is publishing
    retry: Retry | None = None  # what it last raised or returned
    ended = False

    def __init__(self, task: Any, request: Any) -> None:
        self.task, self.request = task, request
        self.started_at = time.monotonic()
        self.withheld: list[tuple[Client, Send]] = []

    def __enter__(self) -> Self:
        self._token = _current.set(self)
        return self

    def __exit__(self, _kind: object, error: BaseException | None, _traceback: object) -> None:
        try:
            if error is None or isinstance(error, Exception):
                _end(self, error)
        finally:
            _current.reset(self._token)


_current: ContextVar[_Run | None] = ContextVar("qserver_run", default=None)


def withholding_retries(task: Any, request: Any) -> AbstractContextManager[_Run]:
    """Sends the task's retries when the outermost such block ends. Like Task.retry, it raises Reject if it cannot.

    It sends none if the task is killed, because the worker then releases or buries the message.
    """
    if (outer := _current.get()) and outer.request is request:
        return nullcontext(outer)
    return _Run(task, request)


@cache
def watch_retries() -> None:
    """Tells a retry from other messages with the task's ID, such as that of Task.replace."""
    original = Task.retry

    @wraps(original)
    def retry(task: Any, *args: Any, **kwargs: Any) -> Any:
        with withholding_retries(task, task.request) as run:
            run.retrying = True
            try:
                run.retry = original(task, *args, **kwargs)
                return run.retry
            except Retry as raised:
                run.retry = raised
                raise
            finally:
                run.retrying = False

    Task.retry = retry


def withhold(client: Client, queue: str, group: str | None, message: dict[str, Any], send: Send) -> bool:
    """Takes over a message if it is the running task's retry into its own queue and group, and reports whether it is."""
    run = _current.get()
    if not run or not run.retrying or not carries_id(run.task, message) or not (lease := lease_of(run.request)):
        return False

    own = lease.server, lease.queue, (run.request.headers or {}).get("qserver_group")
    reserved = run.task.acks_late and ledger().receipt(*lease.claim)
    if not reserved or own != (server_of(client.url), queue, group):
        _report_lost_place(lease, "it names another queue or group" if reserved else "it was acked early")
        return False

    after_bulk(partial(_add, run, client, send))
    return True


def _add(run: _Run, client: Client, send: Send) -> None:
    run.withheld.append((client, send))
    if run.ended:  # the bulk() block has outlasted it
        _end(run, None)


def _end(run: _Run, error: Exception | None) -> None:
    """Only the last retry goes in place, so that the message is still there if an earlier one is refused."""
    run.ended = True
    try:
        while run.withheld:
            client, send = run.withheld.pop(0)
            send(None if run.withheld else partial(_rewrite, run, client, _failure(run, error)))
    except Exception as refusal:
        raise Reject(refusal, requeue=False)


def _failure(run: _Run, error: Exception | None) -> str | None:
    """A task can go on after Task.retry, and end with another error or with none."""
    if error is not None and not isinstance(error, (Retry, Ignore)):
        return reason_for(error, "".join(traceback.format_exception(error)))

    if not (retry := error if isinstance(error, Retry) else run.retry):
        return None
    raised = retry.exc if isinstance(retry.exc, BaseException) and not retry.__traceback__ else retry
    return reason_for_retry(run.task, retry, "".join(traceback.format_exception(raised)))


def _rewrite(run: _Run, client: Client, failure: str | None, message: GroupedMessage) -> bool:
    lease = lease_of(run.request)
    if not lease or known_canceled(run.request) or not (receipt := ledger().receipt(*lease.claim)):
        return False

    seconds = time.monotonic() - run.started_at
    command = commands.retry(client.url.stored_name(message.queue), receipt, message, failure or "", seconds)
    ledger().mark(lease.claim, "retrying")
    try:
        reply = client._pool.call(command)
    except Refused as refusal:
        _report_lost_place(lease, f"the server cannot retry it in place ({refusal})")
        return False

    if reply[0][0] != b"HD":  # the reservation is missing, so a new message may be all that remains of the task
        return False
    ledger().mark(lease.claim, "retried")
    note_continued(run.request)
    return True


def _report_lost_place(lease: Lease, reason: str) -> None:
    if lease.ordered:
        log.warning("%s: the retry of a task loses its place in an ordered group, because %s", lease.queue, reason)
