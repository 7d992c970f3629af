"""Tells a running task whether it was canceled, and keeps Task.retry from bringing it back.

The worker learns of a cancellation when it extends the lease, and marks it in the ledger. A task that raises, or is
about to send a successor, also asks the server. Only the answer "canceled" counts: a task that was acked early has no
reservation either. Once a successor is sent, it carries the task's ID and its place in a chord, so a cancellation of
the old message has no effect.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import cache, partial
from typing import Any, NamedTuple

from celery._state import get_current_worker_task

from .. import _commands as commands
from .._connection import Reply
from .._consumer import ask_briefly, question_pool
from .._pool import Pool
from ..client import Client
from ..errors import Refused
from ..records import Job, Reserved
from ..url import URL
from ._ledger import Claim, Mark, ledger

PROPERTY = "_qserver_lease"  # of a running task's message: the result of label
_MARK = "_qserver_mark"  # an attribute of a task's request. Unlike the ledger, it outlasts an early ack


class Lease(NamedTuple):
    server: str
    queue: str
    seconds: float
    claim: Claim
    first_receipt: int
    ordered: bool

    def question(self, url: URL) -> bytes:
        receipt = ledger().receipt(*self.claim) or self.first_receipt
        return commands.ask_canceled(url.stored_name(self.queue), receipt, self.seconds)


def label(url: URL, job: Job, lease: float, claim: Claim) -> tuple[Any, ...]:
    """Returns a Lease as plain values: applications log and serialize a task's request."""
    return server_of(url), job.queue, lease, claim, job.receipt, isinstance(job, Reserved) and job.ordered


def server_of(url: URL) -> str:
    return f"{url.hosts} {url.prefix}"


def lease_of(request: Any) -> Lease | None:
    """Returns None for a task that is called directly or eagerly."""
    details = (getattr(request, "properties", None) or {}).get(PROPERTY)
    return Lease(*details) if details else None


def _mark(request: Any, mark: Mark) -> None:
    """The first mark stands."""
    if (lease := lease_of(request)) and not hasattr(request, _MARK):
        setattr(request, _MARK, mark)
        ledger().mark(lease.claim, mark)


def note_continued(request: Any) -> None:
    _mark(request, "continued")


def known_canceled(request: Any) -> bool:
    """It sends no request."""
    if not hasattr(request, _MARK) and (lease := lease_of(request)) and ledger().has(lease.claim, "canceled"):
        _mark(request, "canceled")
    return getattr(request, _MARK, None) == "canceled"


def _is_canceled(request: Any, ask: Callable[[Lease], object]) -> bool:
    """ask returns the server's reply. It is called only if nothing is known yet."""
    if known_canceled(request):
        return True
    if hasattr(request, _MARK) or not (lease := lease_of(request)):
        return False

    canceled = commands.says_canceled(ask(lease))
    if canceled:
        _mark(request, "canceled")
    return canceled


@cache
def _pool_of(app: Any) -> Pool:
    with app.connection_for_read() as connection:
        return question_pool(connection.transport.qserver.url)


def was_canceled(task: Any, briefly: bool = False) -> bool:
    """Unlike known_canceled, it asks the server. It is false if none answers."""
    def ask(lease: Lease) -> object:
        pool = _pool_of(task.app)
        question = lease.question(pool.url)
        return ask_briefly(pool, question) if briefly else pool.once([question])[0]

    return _is_canceled(task.request, ask)


def ask_publisher(client: Client, lease: Lease) -> Reply | None:
    """Asks for the task's reservation. In an outage it raises, as publishing would."""
    with suppress(Refused):  # the login for publishing may lack the permission
        if lease.server == server_of(client.url):  # another server would not know the receipt
            return client._pool.call(lease.question(client.url))
    return None


@contextmanager
def sending(client: Client, message: dict[str, Any]) -> Iterator[bool]:
    """Surrounds a publish, and yields False if it must be left out."""
    task = get_current_worker_task()
    if not task or not carries_id(task, message):
        yield True
    elif _is_canceled(task.request, partial(ask_publisher, client)):
        yield False
    else:
        yield True
        note_continued(task.request)


def carries_id(task: Any, message: dict[str, Any]) -> bool:
    """Reports whether a message has the running task's ID."""
    has_headers = task.app.conf.task_protocol != 1
    sent = message["headers"].get("id") if has_headers else message["properties"].get("correlation_id")
    return bool(sent == task.request.id)
