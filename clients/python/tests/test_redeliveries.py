"""Which deliveries a Celery worker takes for a copy of an earlier one."""
import time
import unittest
from unittest import mock

from qserver.celery._redeliveries import Redeliveries
from qserver.records import Reserved


def delivery(queue: str = "mail", id: int = 1, enqueued_ms: int = 1000, receipt: int = 1) -> Reserved:
    job = Reserved(queue, b"the same body", id, receipt, 1, "", "")
    job.enqueued_ms = enqueued_ms
    return job


class Copies(unittest.TestCase):
    def setUp(self) -> None:
        self.seen = Redeliveries()

    def test_other_messages_are_no_copies(self) -> None:
        others = delivery(queue="bill"), delivery(id=2), delivery(enqueued_ms=1001)  # the last one reuses the ID
        self.seen.add(delivery())
        self.assertEqual([self.seen.add(job) for job in others], [None] * 3)
        self.assertEqual(self.seen.add(delivery(receipt=2)), delivery())

        self.assertEqual(self.seen.settle(delivery(), b"ack", 0).receipt, 2)
        self.assertEqual([self.seen.ack_of(job) for job in others], [None] * 3)
        self.assertEqual(self.seen.ack_of(delivery(receipt=3)), b"ack")

    def test_retry_or_replacement_is_no_copy(self) -> None:
        old, new = (Reserved("mail", body, 1, 1, 1, "", "") for body in (b"old", b"new"))
        self.seen.add(old)
        self.assertIsNone(self.seen.add(new))
        self.seen.settle(old, b"ack", 0)
        self.assertIsNone(self.seen.ack_of(new))

    def test_released_or_buried_message_runs_again(self) -> None:
        self.seen.add(delivery())
        self.seen.settle(delivery(), None, 0)
        self.assertIsNone(self.seen.ack_of(delivery(receipt=2)))
        self.assertIsNone(self.seen.add(delivery(receipt=2)))

    def test_restored_message_runs_again(self) -> None:
        self.seen.settle(delivery(), b"ack", 0)
        with mock.patch("qserver.celery._redeliveries.time", **{"monotonic.return_value": time.monotonic() + 121}):
            self.assertIsNone(self.seen.ack_of(delivery(receipt=2)))

    def test_memory_is_bounded(self) -> None:
        for id in range(2000):
            self.seen.settle(delivery(id=id), b"ack", 500 if id < 1999 else 6)
        self.assertEqual(sum(bool(self.seen.ack_of(delivery(id=id))) for id in range(2000)), 1030)
