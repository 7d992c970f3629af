"""Limits the number of concurrent calls."""

import threading


class Slots:
    """A first-come, first-served semaphore.

    threading.Semaphore has an inner lock, on which a signal handler could deadlock.
    """

    def __init__(self, size: int) -> None:
        self._size = size
        self._calls: list[object] = []  # the first size of them have a slot
        self._waiting: dict[object, threading.Lock] = {}

    def acquire(self, call: object, timeout: float) -> bool:
        """The caller must call release, whatever the outcome."""
        self._calls.append(call)
        if len(self._calls) <= self._size:
            return True

        gate = threading.Lock()
        gate.acquire()
        self._waiting[call] = gate
        self._admit()
        return gate.acquire(timeout=timeout)

    def release(self, call: object) -> None:
        try:
            self._calls.remove(call)
        except ValueError:  # it has no slot, or another thread has released it
            pass
        if self._waiting:
            self._waiting.pop(call, None)
            self._admit()

    def _admit(self) -> None:
        for call in self._calls[:self._size]:
            if gate := self._waiting.pop(call, None):
                gate.release()
