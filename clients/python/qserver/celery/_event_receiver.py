"""Reads a receiver's mailbox in a thread, so that a slow handler leaves its backlog in its own process."""

import atexit
import math
import os
import threading
import time
from collections import deque
from collections.abc import Callable
from contextlib import suppress

from .._keeper import log
from .._pool import pauses
from ..errors import Error, Refused
from ._event_mailboxes import Backlog, EventMailboxes

_RENEWAL = 5  # seconds
_POLL = 0.2
_CLOSE_WAIT = 3
_WARNING_INTERVAL = 300


class Receiver:
    def __init__(self, mailboxes: EventMailboxes, arrived: Callable[[], None], renewed: Callable[[], None]) -> None:
        """Receives the events that are sent after it returns. Its thread calls both functions."""
        self.backlog = Backlog()
        self._mailboxes, self._arrived, self._renewed = mailboxes, arrived, renewed
        self._entry = mailboxes.register(None)
        self._renew_at = time.monotonic() + _RENEWAL
        self._recent_keys: deque[str] = deque(maxlen=1024)
        self._warned_at = -math.inf
        self._closed = False
        self._pid = os.getpid()

        self._thread = threading.Thread(target=self._run, name="qserver-event-receiver", daemon=True)
        self._thread.start()
        atexit.register(self.close)  # Flower captures in a daemon thread, which never closes its connection

    def close(self) -> None:
        atexit.unregister(self.close)
        self._closed = True
        if self._pid == os.getpid():
            self._thread.join(_CLOSE_WAIT)

    def _run(self) -> None:
        delays = pauses()
        while not self._closed:
            try:
                self._renew()
                self._read()
                delays = pauses()
            except Error as error:
                self._warn(f"cannot receive Celery events, retrying: {error}")
                self._renew_at = -math.inf
                time.sleep(_RENEWAL if isinstance(error, Refused) else next(delays))

        with suppress(Error):  # then the senders clean up
            if self._mailboxes.holds(self._entry):
                self._mailboxes.release(self._entry)
                self._mailboxes.discard(self._entry.slot)
        self._mailboxes.pool.close()

    def _renew(self) -> None:
        if time.monotonic() >= self._renew_at:
            self._entry = self._mailboxes.register(self._entry)
            self._renew_at = time.monotonic() + _RENEWAL
            with suppress(Error):  # events do not depend on remote control
                self._renewed()

    def _read(self) -> None:
        for key, events in self._mailboxes.read(self._entry.slot, _POLL):
            if key in self._recent_keys:
                continue
            self._recent_keys.append(key)

            kept = [self.backlog.add(event) for event in events]
            if not all(kept):
                self._warn("dropping Celery events, because this receiver's handlers are too slow")
            self._arrived()

    def _warn(self, text: str) -> None:
        if time.monotonic() >= self._warned_at + _WARNING_INTERVAL:
            self._warned_at = time.monotonic()
            log.warning("%s", text)
