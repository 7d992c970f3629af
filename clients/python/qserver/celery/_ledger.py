"""What a worker and the processes that run its tasks tell each other, through shared memory."""

import itertools
import mmap
import os
import tempfile
from functools import cache
from typing import Literal, get_args

Claim = tuple[int, int]  # a slot and its serial number
# A task is continued once it has sent its retry or its replacement. It is retrying from just before it writes a retry
# into its own message, and retried once the server has confirmed that. It is lost if it has found its reservation
# gone, and so has sent no retry. It is released if the worker has settled it without an ack. For saved, see Ledger.save.
Mark = Literal["canceled", "continued", "retrying", "retried", "lost", "released", "saved"]
_SLOTS = 1 << 16  # further unsettled tasks do not learn of a cancellation while they run


def _column() -> memoryview:
    return memoryview(mmap.mmap(-1, 8 * _SLOTS)).cast("Q")


class Ledger:
    """Has a slot for each unsettled task in the pool. Slots are reused, so each use has a serial number."""

    def __init__(self) -> None:
        self._unsettled = _column()  # the serial number, or 0
        self._receipts = _column()  # that of the latest delivery, which a running task takes over
        self._marks = {mark: _column() for mark in get_args(Mark)}  # the serial number of the last marked use
        self._sizes = _column()
        # A sparse file, with 4 GiB for each slot. A container may have no writable directory.
        self._file = open(os.memfd_create("qserver"), "rb") if hasattr(os, "memfd_create") else tempfile.TemporaryFile()
        self._serials = itertools.count(1)
        self._unused = itertools.count()
        self._freed: list[int] = []

    def claim(self, receipt: int) -> Claim | None:
        """Returns None if all slots are taken."""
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

    def mark(self, claim: Claim, mark: Mark) -> None:
        slot, serial = claim
        if self._unsettled[slot] == serial:
            self._marks[mark][slot] = serial

    def has(self, claim: Claim, mark: Mark) -> bool:
        slot, serial = claim
        return self._marks[mark][slot] == serial

    def save(self, claim: Claim, data: bytes) -> None:
        """Keeps data that outlasts the task's process, until the task is settled."""
        if self.receipt(*claim):
            self._sizes[claim[0]] = 0
            self._sizes[claim[0]] = os.pwrite(self._file.fileno(), data, claim[0] << 32)
            self.mark(claim, "saved")

    def saved(self, claim: Claim) -> bytes:
        size = self._sizes[claim[0]] if self.receipt(*claim) and self.has(claim, "saved") else 0
        return os.pread(self._file.fileno(), size, claim[0] << 32)

    def release(self, slot: int) -> None:
        self._unsettled[slot] = 0
        self._freed.append(slot)


@cache
def ledger() -> Ledger:
    """The first call must precede the pool's forks."""
    return Ledger()
