"""Keeps a shutdown from losing the results of the prefork pool."""

from collections.abc import Iterator
from contextlib import suppress
from typing import Any


class ResultReads:
    """The event loop reads a large result in parts.

    If it ends between them, the pool misreads the rest, and the task runs again.
    """

    def __init__(self) -> None:
        self._latest: dict[int, tuple[Any, Iterator[None]]] = {}  # the child and its latest read, by descriptor

    def watch(self, pool: Any) -> None:
        """Call it before the event loop starts. It ignores other pools."""
        handler: Any = getattr(pool, "_result_handler", None)
        if not (receive := getattr(handler, "_recv_message", None)):
            return

        def begin(add_reader: object, fd: int, *args: object) -> Iterator[None]:
            read: Iterator[None] = receive(add_reader, fd, *args)
            self._latest[fd] = handler.fileno_to_outq[fd], read
            return read

        handler._recv_message = begin

    def finish(self) -> None:
        """Completes the reads that have begun, unless their child has died."""
        while self._latest:
            child, read = self._latest.popitem()[1]
            with suppress(OSError, EOFError, StopIteration):
                while child._is_alive() or child.outq._reader.poll(0):
                    next(read)
                    child.outq._reader.poll(0.1)
