"""Keeps Task.retry from bringing a canceled task back.

Before a task sends its own copy, it asks the server, and drops the copy only if the server says that it was canceled.
If the reservation is merely missing, the copy may be all that remains of the task.

The receipt changes when a running task takes over a new delivery. The task may run in a child process, so it reads
the receipt from shared memory.
"""

import itertools
import mmap
from functools import cache
from typing import Any

from celery._state import get_current_worker_task

from .. import _commands as commands
from .._keeper import log
from ..client import Client
from ..errors import Refused
from ..records import Job
from ..url import URL

PROPERTY = "_qserver_lease"  # of a running task's message: the result of label
_SLOTS = 1 << 16  # further unsettled tasks send their copies unchecked


class Ledger:
    """Has a slot for each unsettled task in the pool. Slots are reused, so each use has a serial number."""

    def __init__(self) -> None:
        self._unsettled = memoryview(mmap.mmap(-1, 8 * _SLOTS)).cast("Q")  # the serial number, or 0
        self._receipts = memoryview(mmap.mmap(-1, 8 * _SLOTS)).cast("Q")  # that of the latest delivery
        self._serials = itertools.count(1)
        self._unused = itertools.count()
        self._freed: list[int] = []

    def claim(self, receipt: int) -> tuple[int, int] | None:
        """Returns a slot and its serial number, unless all are taken."""
        slot = self._freed.pop() if self._freed else next(self._unused)
        if slot >= _SLOTS:
            return None
        self._unsettled[slot] = serial = next(self._serials)
        self.set_receipt(slot, receipt)
        return slot, serial

    def set_receipt(self, slot: int, receipt: int) -> None:
        self._receipts[slot] = receipt

    def receipt(self, slot: int, serial: int) -> int | None:
        """Returns None if the worker has settled the task."""
        receipt = self._receipts[slot]
        return receipt if self._unsettled[slot] == serial else None

    def release(self, slot: int) -> None:
        self._unsettled[slot] = 0
        self._freed.append(slot)


@cache
def ledger() -> Ledger:
    """The first call must precede the pool's forks."""
    return Ledger()


def label(url: URL, job: Job, lease: float, claim: tuple[int, int]) -> tuple[Any, ...]:
    """Returns what drop_copy must know, as plain values: applications log and serialize a task's request."""
    return _server(url), job.queue, lease, claim


def drop_copy(client: Client, message: dict[str, Any]) -> bool:
    """Reports whether a message must not be published. In an outage it raises, as publishing would."""
    task = get_current_worker_task()
    if not task or not (details := (task.request.properties or {}).get(PROPERTY)):
        return False

    server, queue, lease, claim = details
    has_headers = task.app.conf.task_protocol != 1
    task_id = message["headers"].get("id") if has_headers else message["properties"].get("correlation_id")
    if task_id != task.request.id or server != _server(client.url):  # another server would not know the receipt
        return False

    if (receipt := ledger().receipt(*claim)) is None:
        return False

    try:
        words, _ = client._pool.call(commands.ask_canceled(client.url.stored_name(queue), receipt, lease))
    except Refused:  # the login for publishing may lack the permission
        return False

    if canceled := b"Pcanceled" in words:
        log.warning("%s: not sending a copy of task %s, which was canceled", queue, task_id)
    return canceled


def _server(url: URL) -> str:
    return f"{url.hosts} {url.prefix}"
