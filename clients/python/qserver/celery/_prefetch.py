"""Prefetches jobs in a thread, so that neither a waiting get nor an outage blocks Celery's event loop."""

import threading
import time
from collections import deque
from collections.abc import Callable

from .. import _commands as commands
from .._consumer import Consumer
from .._keeper import log
from .._keeper_process import Canceled, Key
from .._pool import pauses
from .._reserve import Queues
from ..errors import Error, PermissionDenied
from ..records import Job
from ._ledger import Claim, ledger
from ._order import QueueOrder
from ._redeliveries import Redeliveries
from ._revocations import Revocations

_MAX_BATCH = 64
_LINGER = 0.005  # how long to wait for capacity for a larger batch
_PAUSE = 0.1  # seconds between checks whether a pause has ended


class Prefetcher:
    def __init__(
        self, consumer: Consumer, order: QueueOrder, wake: Callable[[], None], fail: Callable[[Exception], None],
        revocations: Revocations | None, paused: Callable[[], bool] = lambda: False,
    ) -> None:
        self.arrived: deque[Job] = deque()
        self.canceled: deque[Job] = deque()  # settled jobs that will not run again, whose tasks have not ended
        self.holds_canceled = False  # an unsettled job has been canceled since this was last reset
        self._consumer, self._order, self._wake, self._fail = consumer, order, wake, fail
        self._revocations, self._paused = revocations, paused
        self._held: dict[tuple[str, int], Job] = {}  # as first delivered
        self._redeliveries = Redeliveries()  # guarded by _lock
        self._claims: dict[tuple[str, int], Claim | None] = {}  # by latest delivery; guarded by _lock
        self._limit = 0
        self._wanted = 1
        self._closed = False
        self._lock = threading.RLock()
        self._changed = threading.Condition(self._lock)
        consumer.watch_cancellations(self._note_canceled)
        consumer.expect_losses(self._is_retrying)

        self._thread = threading.Thread(target=self._run, name="qserver-prefetch", daemon=True)
        self._thread.start()

    def configure(self, queues: list[str], limit: int) -> None:
        """Sets the queues, and the number of unsettled jobs to hold: 0 is unlimited.

        Without queues, it requeues arrived jobs.
        """
        with self._lock:
            self._order.update(queues)
            self._limit = limit
            self._requeue_unwanted()
            self._changed.notify()

    def reserve(self, orders: list[Queues], wait: float) -> list[Job]:
        jobs = self._consumer.reserve(orders, wait, self._revocations.probe() if self._revocations else b"")
        return [job for job in jobs if self._admit(job)]

    def _admit(self, job: Job) -> bool:
        """Holds a job, unless the worker has its task already or has finished it."""
        with self._lock:
            ack = self._redeliveries.ack_of(job)
            superseded = None if ack else self._redeliveries.add(job)
            if not ack and not superseded:
                self._held[job.queue, job.receipt] = job
                return True

            if superseded and (claim := self._claims.pop((job.queue, superseded.receipt), None)):
                self._claims[job.queue, job.receipt] = claim
                ledger().set_receipt(claim[0], job.receipt)

        if ack:
            self._consumer.settle(job, commands.with_receipt(ack, job.receipt))
        elif superseded:
            self._consumer.settle(superseded, commands.requeue(superseded))  # stops the extensions of its lease
        return False

    def held(self) -> list[Job]:
        return list(self._held.values())

    def holds(self, job: Job) -> bool:
        return (job.queue, job.receipt) in self._held

    def must_not_start(self, job: Job) -> bool:
        """Is false for a job that was acked early, which nobody else would run."""
        return self.holds(job) and (self._paused() or self._consumer.lease_lost(self._redeliveries.latest(job)))

    def known_canceled(self, job: Job) -> bool:
        return self._consumer.known_canceled(self._redeliveries.latest(job))

    def _note_canceled(self, report: Canceled) -> None:
        """It takes no lock: a thread that has the lock may be waiting for the keeper, which waits for this call."""
        if report.unfinished:
            self.canceled.append(report.unfinished)
        else:
            if claim := self._claims.get(report.key[:2]):
                ledger().mark(claim, "canceled")
            self.holds_canceled = True
        self._wake()

    def _is_retrying(self, key: Key) -> bool:
        """Like _note_canceled, it takes no lock."""
        claim = self._claims.get(key[:2])
        return bool(claim and ledger().has(claim, "retrying"))

    def claim(self, job: Job) -> Claim | None:
        """Enters an unsettled job in the ledger of receipts."""
        with self._lock:
            if not self.holds(job):
                return None

            receipt = self._redeliveries.latest(job).receipt
            if (key := (job.queue, receipt)) not in self._claims:
                self._claims[key] = ledger().claim(receipt)
            return self._claims[key]

    def settle(self, job: Job, command: bytes, is_ack: bool = False, buries: bool = False, canceled: bool = False) -> None:
        """Reports a job's outcome from any thread. Only the first outcome counts.

        Any other outcome than these two releases the job. If that finds it canceled, it appears in canceled.
        """
        with self._lock:
            if not self._held.pop((job.queue, job.receipt), None):
                return

            key = job.queue, self._redeliveries.latest(job).receipt
            claim = self._claims.get(key)
            if claim and ledger().has(claim, "retried"):  # the message is now the task's retry
                self._consumer.settle(self._redeliveries.settle(job, None, self._limit), commands.NO_OUTCOME)
            else:
                if claim and ledger().has(claim, "lost") and not canceled:  # the message must stand in for its retry
                    command, is_ack, buries = commands.requeue(job), False, False
                if claim and not is_ack:
                    ledger().mark(claim, "released")

                unfinished = not is_ack and not buries and not (claim and ledger().has(claim, "continued"))
                latest = self._redeliveries.settle(job, command if is_ack else None, self._limit)
                outcome = command if latest is job else commands.with_receipt(command, latest.receipt)
                self._consumer.settle(latest, outcome, unfinished)

            if self._claims.pop(key, None) and claim:  # last, because _is_retrying needs it while the keeper has the job
                ledger().release(claim[0])
            if self._ready():
                self._changed.notify()

    def close(self) -> None:
        """Lets a waiting get finish, and requeues all unsettled jobs."""
        self._closed = True
        self.configure([], 0)
        self._thread.join()

        for job in self.held():
            self.settle(job, commands.requeue(job))
        self._consumer.close()

    def _requeue_unwanted(self) -> None:
        while (not self._order.queues or self._paused()) and (job := self.take()):
            self.settle(job, commands.requeue(job))

    def take(self) -> Job | None:
        try:
            return self.arrived.popleft()
        except IndexError:
            return None

    def _capacity(self) -> int:
        return min(self._limit - len(self._held), _MAX_BATCH) if self._limit else _MAX_BATCH

    def _ready(self) -> bool:
        return self._closed or (bool(self._order.queues) and self._capacity() >= self._wanted)

    def _run(self) -> None:
        try:
            self._prefetch()
        except Exception as error:
            self._fail(error)

    def _prefetch(self) -> None:
        jobs: list[Job] = []
        orders: list[Queues] = []
        while True:
            with self._lock:
                if len(jobs) == len(orders):  # otherwise the server has no larger batch, and a limit may be the reason
                    self._wanted = max(1, min(self._limit * 3 // 4, _MAX_BATCH))
                    self._changed.wait_for(self._ready, _LINGER)
                    self._wanted = 1
                self._changed.wait_for(self._ready)
                if self._closed:
                    return
                orders = self._order.plan(min(self._capacity(), 2 * len(jobs) + 1))

            if self._paused():
                time.sleep(_PAUSE)
            elif jobs := self.reserve(orders, wait=1):
                self._mark_revoked(jobs)
                self.arrived.extend(jobs)
                self._requeue_unwanted()
                self._wake()
                with self._lock:
                    self._order.record(orders, jobs)

    def _mark_revoked(self, jobs: list[Job]) -> None:
        """Waits out an outage, because no job may start unchecked."""
        delays, warned = pauses(), False
        while self._revocations and not self._closed:
            try:
                return self._revocations.mark(jobs, self._consumer.pool)
            except Error as error:
                if self._consumer.pool.locked_out or isinstance(error, PermissionDenied):
                    raise
                if not warned:
                    warned = True
                    log.warning("cannot check whether tasks are revoked, retrying: %s", error)
                time.sleep(next(delays))
