"""Keeps Task.retry from bringing a canceled task back.

Before a task sends its own copy, it extends its lease, and drops the copy if the reservation has ended. The message was
then either canceled or returned to its queue. Two rules keep that from losing a task:

- If the worker itself has settled the message, the copy is all that remains, and is sent.
- After a dropped copy, the worker must not ack. Redeliveries would apply that ack to the message's next delivery.

The task may run in a child process, and may swallow any exception, so both facts travel through shared memory. So
does the receipt, which changes when the running task takes over a new delivery.
"""

import itertools
import mmap
from functools import cache
from typing import Any

from celery._state import get_current_worker_task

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
        self._dropped = memoryview(mmap.mmap(-1, 8 * _SLOTS)).cast("Q")  # that of the last use that dropped a copy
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

    def release(self, slot: int, serial: int) -> bool:
        """Reports whether the task has dropped a copy. Call it before the task's outcome is sent."""
        self._unsettled[slot] = 0
        dropped = self._dropped[slot] == serial
        self._freed.append(slot)
        return dropped

    def try_drop(self, slot: int, serial: int) -> bool:
        """Records a dropped copy, or returns False if the worker has settled the task."""
        if self._unsettled[slot] == serial:
            self._dropped[slot] = serial
        return self._unsettled[slot] == serial  # read again, in case release has missed the write


@cache
def ledger() -> Ledger:
    """The first call must precede the pool's forks."""
    return Ledger()


def label(url: URL, job: Job, lease: float, claim: tuple[int, int]) -> tuple[Any, ...]:
    """Returns what drop_copy must know, as plain values: applications log and serialize a task's request."""
    return _server(url), job.queue, job.id, lease, claim


def drop_copy(client: Client, message: dict[str, Any]) -> bool:
    """Reports whether a message must not be published. In an outage it raises, as publishing would."""
    task = get_current_worker_task()
    if not task or not (details := (task.request.properties or {}).get(PROPERTY)):
        return False

    server, queue, message_id, lease, claim = details
    has_headers = task.app.conf.task_protocol != 1
    task_id = message["headers"].get("id") if has_headers else message["properties"].get("correlation_id")
    if task_id != task.request.id or server != _server(client.url):  # another server would not know the receipt
        return False

    try:
        ended = None
        while (receipt := ledger().receipt(*claim)) != ended:  # it can change while extend waits for a failover
            if receipt is None or client.extend(Job(queue, b"", message_id, receipt, 1, "", ""), lease):
                return False
            ended = receipt
    except Refused:  # the login for publishing may lack the permission
        return False

    if dropped := ledger().try_drop(*claim):
        log.warning("%s: not sending a copy of task %s, which was canceled or has lost its lease", queue, task_id)
    return dropped


def _server(url: URL) -> str:
    return f"{url.hosts} {url.prefix}"
