"""Writes a retry into its task's own message, which so keeps its key, its place in an ordered group and its batch.

That ends the reservation, so the retry is withheld until the task's function has returned. The process that ran the
task then sends it, before Celery stores a state. If the reservation is gone, it sends nothing, because the server
delivers the task again.
"""

import pickle
import time
import traceback
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from contextvars import ContextVar
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from functools import cache, partial, wraps
from typing import Any, Self

from celery import Task
from celery.exceptions import Ignore, Reject, Retry

from .. import _commands as commands
from .._keeper import log
from ..client import Client
from ..records import GroupedMessage
from ._bulk import after_bulk
from ._cancellation import Lease, ask_publisher, carries_id, known_canceled, lease_of, note_continued, server_of, was_canceled
from ._ledger import ledger
from ._reasons import reason_for, reason_for_retry

Take = Callable[[GroupedMessage], bool]  # reports whether it has dealt with a message
Send = Callable[[Take | None], None]  # publishes a message, unless the Take deals with it


class _Run:
    """Every task runs inside one, so it is a class: a generator costs several times as much."""

    retrying = False  # Task.retry is publishing
    retry: Retry | None = None  # what it last raised or returned
    ended = False

    def __init__(self, task: Any, request: Any) -> None:
        self.task, self.request = task, request
        self.started_at = time.monotonic()
        self.withheld: list[tuple[Lease, Client, Send]] = []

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

    It sends none if the task is killed, because the worker then settles the message. See send_saved_retry.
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


@contextmanager
def retrying_at_once(task: Any, request: Any) -> Iterator[None]:
    """Lets the worker's main process send the retry of a task whose own process is gone."""
    task.request_stack.push(request)
    try:
        with _Run(task, request) as run:
            run.retrying = run.ended = True
            yield
    finally:
        task.request_stack.pop()


def send_saved_retry(request: Any, client: Client, seconds: float) -> bool:
    """Sends the retry that a killed task has withheld, and reports whether there was one."""
    if not (lease := lease_of(request)) or not (data := ledger().saved(lease.claim)):
        return False
    _rewrite(lease, client, pickle.loads(data), "TimeLimitExceeded: the task was killed after it had retried", seconds)
    return True


def withhold(client: Client, queue: str, message: dict[str, Any], send: Send) -> bool:
    """Takes over a message if it is the retry of a running task that was not acked, and reports whether it is."""
    run = _current.get()
    if not run or not run.retrying or not carries_id(run.task, message) or not (lease := lease_of(run.request)):
        return False

    if not run.task.acks_late or _acked(lease):
        _report_lost_place(lease, "it was acked early")
        return False

    if (lease.server, lease.queue) == (server_of(client.url), queue):
        after_bulk(partial(_add, run, lease, client, send))
    else:
        _report_lost_place(lease, "it names another queue")
        send(partial(_drop_if_lost, run, lease, client))
    return True


def _add(run: _Run, lease: Lease, client: Client, send: Send) -> None:
    run.withheld.append((lease, client, send))
    if run.ended:  # the bulk() block has outlasted it
        _end(run, None)
    elif len(run.withheld) == 1:
        send(partial(_save, lease))
    else:  # the worker could send only one of them
        ledger().save(lease.claim, b"")


def _save(lease: Lease, message: GroupedMessage) -> bool:
    if isinstance(message.delay, float | int):
        message = replace(message, delay=None, at=datetime.now(UTC) + timedelta(seconds=message.delay))
    ledger().save(lease.claim, pickle.dumps(message))
    return True


def _end(run: _Run, error: Exception | None) -> None:
    """Only the last retry goes in place, so that the message is still there if an earlier one is refused."""
    run.ended = True
    try:
        while run.withheld:
            lease, client, send = run.withheld.pop(0)
            if run.withheld:
                send(partial(_drop_if_lost, run, lease, client))
            else:
                send(partial(_replace, run, lease, client, _failure(run, error)))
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


def _acked(lease: Lease) -> bool:
    return not ledger().receipt(*lease.claim) and not ledger().has(lease.claim, "released")


def _drop_if_lost(run: _Run, lease: Lease, client: Client, _message: GroupedMessage) -> bool:
    """Takes a retry that must be a new message."""
    reply = ask_publisher(client, lease)
    missing = not ledger().receipt(*lease.claim) or (reply is not None and reply[0][0] != b"HD")
    return (missing or ledger().has(lease.claim, "lost")) and _drop(run, lease)


def _replace(run: _Run, lease: Lease, client: Client, failure: str | None, message: GroupedMessage) -> bool:
    if known_canceled(run.request) or not _rewrite(lease, client, message, failure or "", time.monotonic() - run.started_at):
        return _drop(run, lease)
    note_continued(run.request)
    return True


def _drop(run: _Run, lease: Lease) -> bool:
    """Leaves out the retry of a task without a reservation, unless the application's own Request has acked it."""
    ledger().mark(lease.claim, "lost")
    return was_canceled(run.task) or not _acked(lease)  # a canceled run now ends as such


def _rewrite(lease: Lease, client: Client, message: GroupedMessage, failure: str, seconds: float) -> bool:
    """Reports whether the reservation was still there."""
    if ledger().has(lease.claim, "lost") or not (receipt := ledger().receipt(*lease.claim)):
        return False

    ledger().mark(lease.claim, "retrying")
    reply = client._pool.call(commands.retry(client.url.stored_name(message.queue), receipt, message, failure, seconds))
    stored = reply[0][0] == b"HD"
    ledger().mark(lease.claim, "retried" if stored else "lost")
    return stored


def _report_lost_place(lease: Lease, reason: str) -> None:
    if lease.ordered:
        log.warning("%s: the retry of a task loses its place in an ordered group, because %s", lease.queue, reason)
