"""Recognizes a message that the server delivers to the same worker again.

A crash or failover can lose the newest leases, and a network failure lets them expire. The worker may still hold its
copy of the task then, or have run it. That copy takes over the new delivery, so that no second one starts.
"""

import time
from collections import OrderedDict

from ..records import Job

_Message = tuple[str, int, int, int]
_MIN_ACKS = 1024
_ACK_LIFETIME = 120  # seconds. A task that returns later may come from a restored backup, with its chain still to send


def _message(job: Job) -> _Message:
    """A server that has lost records uses their IDs again, and a retry or a replacement changes only the body."""
    return job.queue, job.id, getattr(job, "enqueued_ms"), hash(job.body)


class Redeliveries:
    """It is not thread-safe."""

    def __init__(self) -> None:
        self._latest: dict[_Message, Job] = {}  # the latest delivery of each unsettled message
        self._repeated: set[_Message] = set()  # those with several deliveries
        self._acks: OrderedDict[_Message, tuple[bytes, float]] = OrderedDict()  # each with its expiry

    def ack_of(self, job: Job) -> bytes | None:
        """Returns the recent ack of an earlier delivery, which the server must have missed."""
        entry = self._acks.get(_message(job))
        return entry[0] if entry and time.monotonic() < entry[1] else None

    def add(self, job: Job) -> Job | None:
        """Records a delivery, and returns the unsettled one that it supersedes."""
        message = _message(job)
        if earlier := self._latest.get(message):
            self._repeated.add(message)
        self._latest[message] = job
        return earlier

    def latest(self, job: Job) -> Job:
        return self._latest.get(_message(job), job) if self._repeated else job

    def settle(self, job: Job, ack: bytes | None, prefetch_limit: int) -> Job:
        """Returns the delivery to report the outcome for. ack is None if the message stays on the server."""
        message = _message(job)
        self._repeated.discard(message)
        if ack:
            self._acks[message] = ack, time.monotonic() + _ACK_LIFETIME
            while len(self._acks) > _MIN_ACKS + prefetch_limit:
                self._acks.popitem(last=False)
        return self._latest.pop(message, job)
