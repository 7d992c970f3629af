"""Connects Job.is_lost to the worker that runs the job. A Job is a plain tuple, so it cannot refer to its worker."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass


@dataclass
class Watch:
    check: Callable[[], bool]
    interrupts: Callable[[], bool]  # whether an async handler is to be canceled
    seen: bool = False  # the handler has learned of a loss, so it may have left its work unfinished

    def must_cancel(self) -> bool:
        """A handler that catches its cancellation and returns has not finished either."""
        if interrupts := self.interrupts():
            self.seen = True
        return interrupts


_watches: dict[int, Watch] = {}  # by the job's identity, because jobs from two servers can be equal


@contextmanager
def watching(job: object, check: Callable[[], bool], interrupts: Callable[[], bool] = lambda: False) -> Iterator[Watch]:
    _watches[id(job)] = watch = Watch(check, interrupts)
    try:
        yield watch
    finally:
        del _watches[id(job)]


def watch_of(job: object) -> Watch:
    return _watches[id(job)]


def is_lost(job: object) -> bool:
    if not (watch := _watches.get(id(job))):
        return False
    if watch.check():
        watch.seen = True
    return watch.seen
