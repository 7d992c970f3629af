"""The queues that carry Celery's events, in batches.

Each receiver has an entry in a directory of its own, and a mailbox, into which every sender puts a copy of its events.
The names are those of control queues, so they have the same permissions and ignore the settings that are meant for
jobs.

The server reports a message that expires or stays ready as a problem, so neither may happen when a receiver dies. An
entry therefore never comes due: its due time only tells when it was renewed. Senders remove the entries that are too
old, and take back the batches that nobody has read.
"""

import threading
import time
from collections import deque
from collections.abc import Iterator
from contextlib import suppress

from .._pool import Pool
from ..errors import PermissionDenied, Refused
from ._directory import Directory, Entry

LIFETIME = 30.0  # seconds until a silent receiver counts as dead. The server reports an unread mailbox after 60
_KEPT = 400 * 86400  # seconds. Never change this: senders derive the time of a renewal from when the entry is due
_SLOTS = [f"worker.{number}" for number in range(16)]
_CLOCK = "clock"
# The job log keeps this many bytes of a body. They hold only the batch's key, because events quote tasks' arguments.
_HEADER = 1024
_MAX_BACKLOG = 32 << 20  # bytes


class Backlog:
    """Events that wait in a process. The oldest ones make room for new ones."""

    def __init__(self) -> None:
        self._lock = threading.RLock()  # a signal handler can send an event
        self._events: deque[bytes] = deque()
        self._size = 0

    def __bool__(self) -> bool:
        return bool(self._events)

    def add(self, event: bytes) -> bool:
        """Returns False if that has dropped an event."""
        with self._lock:
            self._events.append(event)
            self._size += len(event)
            fits = self._size <= _MAX_BACKLOG
            while self._size > _MAX_BACKLOG:
                self._size -= len(self._events.popleft())
            return fits

    def take(self, size: int) -> list[bytes]:
        """Returns the oldest event, if there is one, and as many more as fit in size bytes."""
        taken: list[bytes] = []
        with self._lock:
            while self._events and (not taken or len(self._events[0]) <= size):
                taken.append(event := self._events.popleft())
                size -= len(event)
                self._size -= len(event)
        return taken


class EventMailboxes(Directory):
    def __init__(self, pool: Pool, name: str, retry: bool = True) -> None:
        super().__init__(pool, name, retry)
        self._may_peek = True

    def register(self, entry: Entry | None) -> Entry:
        """Renews a receiver's entry, or claims one if it has none or has lost it."""
        if entry and (renewed := self.renew(entry, _KEPT)):
            return renewed

        self.receivers(remove_dead=True)
        entry = self.claim("worker", _KEPT)
        if entry.slot not in _SLOTS:
            self.release(entry)
            raise Refused(f"{len(_SLOTS)} receivers are already running; stop one of them")
        return entry

    def receivers(self, remove_dead: bool) -> list[str]:
        """Returns the slots of the receivers."""
        renewed = {slot: _written_at(entry) for slot, entry in self.look_up(self.name, _SLOTS).items()}
        # The local clock may be wrong, so it only decides whether to ask for the server's.
        if not remove_dead or all(abs(time.time() - at) <= LIFETIME for at in renewed.values()):
            return list(renewed)

        now = self._server_time()
        dead = [slot for slot, at in renewed.items() if now - at > LIFETIME]
        for slot in dead:
            [(words, _)] = self.run([self.cancel(self.name, slot)])
            if words[0] == b"HD":  # otherwise another process is cleaning up
                with suppress(PermissionDenied):  # a producer may only put
                    self.discard(slot)
        return [slot for slot in renewed if slot not in dead]

    def _server_time(self) -> float:
        """Returns 0 if another process has interfered."""
        self.run([self.put(self.name, _CLOCK, delay=_KEPT)])
        found = self.look_up(self.name, [_CLOCK])
        self.run([self.cancel(self.name, _CLOCK)])
        return _written_at(found[_CLOCK]) if found else 0

    def send(self, slots: list[str], key: str, events: list[bytes]) -> None:
        body = b"\n".join([key.encode().ljust(_HEADER), *events])
        self.run([self.put(self.mailbox(slot), key, body) for slot in slots])

    def read(self, slot: str, wait: float) -> Iterator[tuple[str, list[bytes]]]:
        """Yields the keys and events of the next batches, and then deletes them. A batch can come twice.

        The job log records every ack. A user who may peek therefore does that, and cancels the batch by its key.
        """
        mailbox = self.mailbox(slot)
        if not self._may_peek:
            jobs = self.take((mailbox,), wait, limit=16)
            yield from ((job.key, job.body.split(b"\n")[1:]) for job in jobs)
            self.ack(jobs)
        elif (body := self._peek(mailbox)) is not None:
            header, *events = body.split(b"\n")
            key = header.strip().decode(errors="replace") or "none"
            yield key, events

            [(words, _)] = self.run([self.cancel(mailbox, key)])
            if words[0] != b"HD" and self._peek(mailbox) == body:  # it is no batch, and would block the mailbox
                self.ack(self.take((mailbox,), wait=0))
        else:
            time.sleep(wait)

    def _peek(self, mailbox: str) -> bytes | None:
        try:
            [(words, body)] = self.run([f"mg {self.pool.url.stored_name(mailbox)} v u\r\n".encode()])
        except PermissionDenied:
            self._may_peek = False
            return None
        return body if words[0] == b"VA" else None

    def discard(self, slot: str) -> None:
        while self._may_peek and list(self.read(slot, wait=0)):
            pass
        self.empty(slot)


def _written_at(entry: dict[str, int]) -> float:
    """Returns a Unix time by the server's clock."""
    return entry.get("due_ms", 0) / 1000 - _KEPT
