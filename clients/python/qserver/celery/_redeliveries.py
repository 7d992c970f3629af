"""Recognizes a message that the server delivers to the same worker again.

A crash or failover can lose the newest leases, and a network failure lets them expire. The worker may still hold its
copy of the task then, or have run it. That copy takes over the new delivery, so that no second one starts.
"""

from collections import OrderedDict

from .._commands import Command
from ..records import Job

_Message = tuple[str, int, int]  # queue, ID, and a hash of the body, which a job key can replace
_MIN_ACKS = 1024


def _message(job: Job) -> _Message:
    return job.queue, job.id, hash(job.body)


class Redeliveries:
    """It is not thread-safe."""

    def __init__(self) -> None:
        self._latest: dict[_Message, Job] = {}  # the latest delivery of each unsettled message
        self._acks: OrderedDict[_Message, Command] = OrderedDict()

    def ack_of(self, job: Job) -> Command | None:
        """Returns the ack of an earlier delivery, which the server must have missed."""
        return self._acks.get(_message(job))

    def add(self, job: Job) -> Job | None:
        """Records a delivery, and returns the unsettled one that it supersedes."""
        message = _message(job)
        earlier = self._latest.get(message)
        self._latest[message] = job
        return earlier

    def latest(self, job: Job) -> Job:
        return self._latest.get(_message(job), job)

    def settle(self, job: Job, ack: Command | None, prefetch_limit: int) -> Job:
        """Returns the delivery to report the outcome for. ack is None if the message stays on the server."""
        message = _message(job)
        if ack:
            self._acks[message] = ack
            if len(self._acks) > _MIN_ACKS + prefetch_limit:
                self._acks.popitem(last=False)
        return self._latest.pop(message, job)
