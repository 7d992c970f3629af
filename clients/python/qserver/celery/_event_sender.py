"""Sends a process's events from a thread, so that they never delay or fail a task. The first event starts it."""

import atexit
import math
import os
import threading
import time
from contextlib import suppress
from itertools import takewhile
from typing import NamedTuple

from .._keeper import log
from .._pool import Pool
from ..errors import Error, PermissionDenied, Unavailable
from ..url import URL
from . import _event_mailboxes
from ._event_mailboxes import Backlog, EventMailboxes
from ._revocations import RETRY_REFUSED

_INTERVAL = 0.5  # seconds for which events collect, because each batch costs the server a write per receiver
_URGENT_INTERVAL = 0.1  # the least time between two batches that did not wait for that
_BATCH_SIZE = 256 << 10  # bytes
_EXIT_WAIT = 3  # seconds. For the first half, receivers can still read the last batches

_senders: dict[tuple[URL, str], "_Sender"] = {}


def send(pool: Pool, directory: str, event: bytes, urgent: bool) -> None:
    """Only queues the event."""
    if not (sender := _senders.get((pool.url, directory))):
        # Retries in the pool would hide an outage from the sender.
        created = _Sender(EventMailboxes(Pool(pool.url, finder=pool.finder), directory, retry=False))
        sender = _senders.setdefault((pool.url, directory), created)
        if sender is created:
            sender.start()
    sender.add(event, urgent)


def flush(**_: object) -> None:
    """Sends the remaining events before the process exits, unless that takes too long."""
    senders, start = list(_senders.values()), time.monotonic()
    _senders.clear()
    for sender in senders:
        sender.close(start + _EXIT_WAIT / 2)
    for sender in senders:
        if sender.is_alive():
            sender.join(start + _EXIT_WAIT - time.monotonic())


atexit.register(flush)
os.register_at_fork(after_in_child=_senders.clear)  # the parent sends what it has queued


class _Copy(NamedTuple):
    """A batch in one receiver's mailbox."""

    sent_at: float
    mailbox: str
    key: str


class _Sender(threading.Thread):
    def __init__(self, mailboxes: EventMailboxes) -> None:
        super().__init__(name="qserver-events", daemon=True)
        self._mailboxes = mailboxes
        self._backlog = Backlog()
        self._added, self._urgent, self._closing = threading.Event(), threading.Event(), threading.Event()
        self._read_by = math.inf  # when the process stops waiting for its receivers
        self._copies: list[_Copy] = []  # that may be unread
        self._outage_at = -math.inf
        self._refused_until = -math.inf
        self._warned_at = -math.inf

    def start(self) -> None:
        from multiprocessing.util import Finalize  # slow to import

        Finalize(None, flush, exitpriority=0)  # a child of multiprocessing skips atexit
        super().start()

    def add(self, event: bytes, urgent: bool) -> None:
        if time.monotonic() < self._refused_until:
            return

        if not self._backlog.add(event):
            self._warn("the server does not accept them fast enough")
        if urgent and not self._urgent.is_set():
            self._urgent.set()
        if not self._added.is_set():
            self._added.set()

    def close(self, read_by: float) -> None:
        self._read_by = read_by
        self._closing.set()
        self._urgent.set()
        self._added.set()

    def run(self) -> None:
        while not self._closing.is_set():
            self._added.wait(_INTERVAL if self._copies else None)
            self._added.clear()
            if urgent := self._urgent.is_set():
                self._urgent.clear()

            self._send_backlog()
            with suppress(Error):
                self._take_back_old()

            if not self._closing.wait(_URGENT_INTERVAL if urgent else 0):
                self._urgent.wait(_INTERVAL)

        self._send_backlog()
        with suppress(Error):
            while time.monotonic() < self._read_by and self._has_unread():
                time.sleep(0.05)
            self._take_back(math.inf)
        self._mailboxes.pool.close()

    def _send_backlog(self) -> None:
        """Stops after a batch that has emptied the backlog, so that a steady stream is still batched."""
        while events := self._backlog.take(_BATCH_SIZE):
            more = bool(self._backlog)
            try:
                self._send(events)
                self._take_back_old()
            except PermissionDenied:
                name = self._mailboxes.pool.url.stored_name(self._mailboxes.name)
                self._warn(f"the user needs the permissions put,take={name}*")
                self._refused_until = time.monotonic() + RETRY_REFUSED
                self._backlog = Backlog()
                return
            except Error as error:
                self._warn(str(error))

            if not more:
                return

    def _send(self, events: list[bytes]) -> None:
        """Outlasts an outage. The key lets receivers recognize a batch that is sent twice."""
        key = os.urandom(16).hex()
        while True:
            try:
                slots = self._mailboxes.receivers(remove_dead=not self._after_outage())
                self._copies += (_Copy(time.monotonic(), self._mailboxes.mailbox(slot), key) for slot in slots)
                return self._mailboxes.send(slots, key, events)
            except Unavailable:
                self._outage_at = time.monotonic()
                if self._outage_at >= self._read_by:
                    raise
                time.sleep(_INTERVAL)

    def _after_outage(self) -> bool:
        """Reports whether receivers still need time to renew their entries and read their batches."""
        return time.monotonic() < self._outage_at + _event_mailboxes.LIFETIME / 2

    def _has_unread(self) -> bool:
        newest = {copy.mailbox: copy.key for copy in self._copies}
        return any(self._mailboxes.look_up(mailbox, [key]) for mailbox, key in newest.items())

    def _take_back_old(self) -> None:
        if not self._after_outage():
            self._take_back(time.monotonic() - _event_mailboxes.LIFETIME)

    def _take_back(self, sent_before: float) -> None:
        old = list(takewhile(lambda copy: copy.sent_at < sent_before, self._copies))
        self._mailboxes.run([self._mailboxes.cancel(copy.mailbox, copy.key) for copy in old])
        del self._copies[:len(old)]

    def _warn(self, reason: str) -> None:
        if time.monotonic() >= self._warned_at + RETRY_REFUSED:
            self._warned_at = time.monotonic()
            log.warning("dropping Celery events: %s", reason)
