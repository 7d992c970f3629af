"""Reserves jobs through outages and keeps their leases, for both Worker and the Celery transport."""

import os
import socket
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import suppress

from . import _commands as commands
from ._connection import checked
from ._keeper import Keeper, log
from ._keeper_process import Canceled, Key
from ._leader import LeaderFinder
from ._pool import Limits, Pool, pauses
from ._reserve import Queues, reserve_batch
from .errors import Error, PermissionDenied, Refused
from .records import Job
from .url import URL


def default_name() -> str:
    return f"{socket.gethostname()}:{os.getpid()}"


def question_pool(url: URL, finder: LeaderFinder | None = None) -> Pool:
    """Returns a pool for asking whether a failed job was canceled. It soon gives up on a silent server."""
    timeout = min(url.timeout, 2)
    return Pool(url, limits=Limits(0, timeout, timeout), finder=finder)


def ask_briefly(pool: Pool, question: bytes) -> object:
    """Returns the reply or an error, or None after a second, because the log of a real failure waits for it."""
    replies: list[object] = []
    asking = threading.Thread(target=lambda: replies.extend(pool.once([question])), daemon=True)
    with suppress(RuntimeError):  # Python 3.12 starts no thread in an exit handler, which may be waiting for the job
        asking.start()
        asking.join(1)
    return replies[0] if replies else None


class Consumer:
    """Its connection moves to the leader before a get, even while jobs run, because waiting for them would stall slots.

    That costs no job. Each has a lease, which outlasts the connection, and the keeper extends and settles it by its
    receipt on another one. The server isolates suspects by process token, so it still counts the earlier jobs.
    """

    def __init__(
        self, url: URL, queue: str, lease: float, name: str | None, concurrent: bool, fail: Callable[[Exception], None],
        finder: LeaderFinder | None = None,
    ) -> None:
        """queue is any queue from which the user may take. concurrent says that the worker holds several jobs at once.

        Another thread calls fail if the worker must exit, because it can no longer extend and ack jobs.
        """
        self._process = os.urandom(8).hex() if concurrent else ""  # a token would declare the worker concurrent
        self._lease = commands.lease_seconds(lease)
        self.pool = Pool(url, commands.set_name(url.stored_name(queue), name or default_name()), finder=finder)
        self._keeper = Keeper(url, queue, self._lease, fail)
        self.settle = self._keeper.settle
        self.known_lost = self._keeper.known_lost
        self.known_canceled = self._keeper.known_canceled
        self._questions = question_pool(url, self.pool.finder)
        self._started = False
        self._logged: set[str] = set()
        self._pauses = pauses()

    def reserve(self, orders: Sequence[Queues], wait: float = 1, probe: bytes = b"") -> list[Job]:
        """Returns jobs that the caller must settle, or none during an outage. Raises if the worker must exit.

        Calls must not overlap: the server finds the job that crashes a worker only if one connection holds them all.
        """
        try:
            if not self._started:  # reports a wrong server or a missing permission, whatever the keeper's state
                checked(*self.pool.once([commands.PING]))
            if not self._keeper.ready(wait or self.pool.url.timeout):
                return self._decline([])
            start = time.monotonic()
            jobs = reserve_batch(self.pool, orders, wait, self._lease, self._process, probe)
        except Error as error:
            fatal = PermissionDenied if self._started else Refused
            if error is self._keeper.error or self.pool.locked_out or isinstance(error, fatal):
                raise
            if str(error) not in self._logged:
                self._logged.add(str(error))
                log.warning("cannot reserve jobs, retrying: %s", error)
            time.sleep(next(self._pauses))
            return []

        self._started = True
        if self._logged:
            log.warning("reserving jobs again")
            self._logged, self._pauses = set(), pauses()

        if not self._keeper.ready():
            return self._decline(jobs)
        if jobs:
            self._keeper.hold(jobs)
            # The reply may have gone unread while a handler held the GIL.
            if time.monotonic() - start > self._lease / 2:
                return [job for job in jobs if self._still_leased(job)]
        return jobs

    def lease_lost(self, job: Job) -> bool:
        """Call this just before a job starts.

        If it is true, requeue the job instead: a server that was down has kept the lease.
        """
        if (lost := self._keeper.lease_lost(job)) and not self.known_canceled(job):
            log.warning(
                "%s: not starting message %d, whose lease could not be extended; it returns to the server", job.queue,
                job.id,
            )
        return lost

    def was_canceled(self, job: Job) -> bool:
        """Unlike known_canceled, it asks the server. It is false if none answers within a second."""
        question = commands.ask_canceled(self.pool.url.stored_name(job.queue), job.receipt, self._lease)
        return self.known_canceled(job) or commands.says_canceled(ask_briefly(self._questions, question))

    def watch_cancellations(self, on_canceled: Callable[[Canceled], None]) -> None:
        self._keeper.on_canceled = on_canceled

    def expect_losses(self, expects_loss: Callable[[Key], bool]) -> None:
        self._keeper.expects_loss = expects_loss

    def _decline(self, jobs: list[Job]) -> list[Job]:
        """Releases jobs that the keeper could not extend. If that fails too, their leases expire."""
        if jobs:
            self.pool.once(
                [commands.addressed(commands.requeue(job), self.pool.url.stored_name(job.queue)) for job in jobs]
            )
        if self._keeper.error:
            raise self._keeper.error
        return []

    def _still_leased(self, job: Job) -> bool:
        [reply] = self.pool.once([commands.extend(self.pool.url.stored_name(job.queue), job.receipt, self._lease)])
        if isinstance(reply, Error) or reply[0][0] != b"HD":
            self.settle(job, commands.requeue(job))
            return False
        return True

    def close(self) -> None:
        self._keeper.close()
        self.pool.close()
        self._questions.close()
