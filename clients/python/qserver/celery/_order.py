"""The order in which a worker asks its queues."""

from collections.abc import Sequence
from itertools import takewhile

from kombu.utils.scheduling import cycle_by_name

from .._reserve import Queues
from ..records import Job


class QueueOrder:
    """Applies one of kombu's queue_order_strategy classes to each get of a batch. It is not thread-safe."""

    def __init__(self, strategy: str | type) -> None:
        try:
            self._cycle = cycle_by_name(strategy)()
        except (ImportError, AttributeError, TypeError, ValueError) as error:
            raise ValueError(
                f"invalid queue_order_strategy {strategy!r}: use round_robin, priority, sorted or a cycle class"
            ) from error
        self.queues: list[str] = []
        self._delivered: dict[str, bool] = {}  # by queue, when it was last asked

    def update(self, queues: list[str]) -> None:
        if queues != self.queues:
            self.queues = queues
            self._cycle.update(list(queues))

    def plan(self, count: int) -> list[Queues]:
        """Returns the orders for up to count gets.

        They are sent together, so each assumes which queue serves the one before it.
        """
        orders = [self._current()]
        while len(orders) < count:
            serving = next((queue for queue in orders[-1] if self._delivered.get(queue, True)), None)
            if serving not in self._delivered:
                break
            self._cycle.rotate(serving)
            orders.append(self._current())
        return orders

    def record(self, orders: Sequence[Queues], jobs: Sequence[Job]) -> None:
        for order, job in zip(orders, jobs):
            self._delivered.update((queue, False) for queue in takewhile(job.queue.__ne__, order))
            self._delivered[job.queue] = True
            self._cycle.rotate(job.queue)

    def _current(self) -> Queues:
        return tuple(self._cycle.consume(len(self.queues)))
