"""The threads of an AsyncClient."""

import os
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from typing import TypeVar

_T = TypeVar("_T")


class Executor:
    """A thread pool that remains usable after a fork and after close."""

    def __init__(self, size: int) -> None:
        self._size = size
        self._pools: dict[int, ThreadPoolExecutor] = {}  # by process ID

    def submit(self, call: Callable[[], _T]) -> Future[_T]:
        pid = os.getpid()
        if not (pool := self._pools.get(pid)):
            pool = self._pools.setdefault(pid, ThreadPoolExecutor(self._size, "qserver"))
        try:
            return pool.submit(call)
        except RuntimeError:
            if self._pools.get(pid) is pool:
                raise
            return self.submit(call)  # another thread has just closed it

    def close(self) -> None:
        """Waits for the submitted calls, and ends the threads."""
        if pool := self._pools.pop(os.getpid(), None):
            pool.shutdown()
