"""Batches and cancellation. Unlike test_client, these need the current server."""
import asyncio
import threading
import time
from contextlib import closing
from datetime import timedelta
from unittest import mock

import qserver
from qserver._connection import Connection

from .server import Server
from .support import SERVER, Case


class Batches(Case):
    def test_members_and_callback(self) -> None:
        shop = self.enterContext(qserver.Client(SERVER.url + "?prefix=shop."))
        for queue in "a:b,c%41é", "q" * 245:
            batch = shop.open_batch(queue, "finish", name="é100%", idle=timedelta(days=1), priority=1, trace="t")
            self.assertEqual(batch, f"{queue}:é100%")
            self.assertRaises(qserver.BatchExists, shop.open_batch, queue, "", name="é100%")
            shop.enqueue(self.queue, "", batch=batch)
            shop.enqueue_many([qserver.GroupedMessage(self.queue, "", batch=batch)])
            self.assertEqual([shop.add(self.queue, "", key="k", batch=batch) for _ in range(2)], [True, False])
            shop.close_batch(batch)
            status = self.client.batch_info("shop." + batch)
            self.assertEqual((status.state, status.pending), ("closed", 3))

            while job := shop.reserve(self.queue):
                self.assertEqual((job.batch, job.batch_result), (batch, None))
                shop.ack(job)
            callback = shop.reserve(queue, wait=100)
            result = callback.batch_result
            self.assertEqual((callback.body, callback.trace, callback.batch), (b"finish", "t", None))
            self.assertEqual((result.batch, result.done, result.succeeded), (batch, 3, True))
            self.assertIsNone(shop.batch_info(batch))

    def test_refusals(self) -> None:
        client = self.client
        batch = client.open_batch(self.queue, "")
        client.enqueue(self.queue, "", batch=batch)
        client.abort_batch(batch)
        self.assertRaises(qserver.BatchAborted, client.close_batch, batch)
        self.assertRaises(ValueError, client.open_batch, self.queue, "", name="a:b")
        self.assertRaisesRegex(qserver.TooLarge, "64 KiB", client.open_batch, self.queue, "x" * 70_000)
        ends = client.close_batch, client.abort_batch, client.cancel_batch
        for call in *ends, lambda batch: client.enqueue(self.queue, "", batch=batch):
            self.assertRaises(qserver.BatchNotFound, call, "no:such")
            for invalid in "", "name", "q:", "q:a/close":
                self.assertRaises(ValueError, call, invalid)

    def test_cancel(self) -> None:
        client = self.client
        batch = client.open_batch(self.queue + ".callback", "")
        for delay in None, None, 3600:
            client.enqueue(self.queue, "", delay=delay, batch=batch)
        self.assertFalse(client.batch_info(batch).canceled)

        SERVER.api(f"queues/{self.queue}.callback/pause", "POST", {"what": "both"})  # keeps the batch unfinished
        member = client.reserve(self.queue)
        client.cancel_batch(member.batch)
        client.cancel_batch(batch)
        self.assertFalse(client.ack(member))
        status = client.batch_info(batch)
        self.assertEqual((status.state, status.canceled), ("aborted", True))
        self.assertRaises(qserver.BatchAborted, client.enqueue, self.queue, "", batch=batch)
        self.wait_counts()

    def test_lost_replies(self) -> None:
        exchange, sent = Connection.exchange, set()

        def lose_first_reply(connection, commands, *limits):
            replies = list(exchange(connection, commands, *limits))
            if b"callback=" not in commands[0] or commands[0] in sent:
                return replies
            sent.add(commands[0])
            if commands[0].startswith(b"md"):
                self.wait_counts(ready=1)  # the batch has finished
            raise ConnectionError

        with mock.patch.object(Connection, "exchange", lose_first_reply):
            self.client.close_batch(self.client.open_batch(self.queue, "", name="once"))
        self.assertEqual(len(sent), 2)
        self.assertTrue(self.client.reserve(self.queue).batch_result.succeeded)


class Losses(Case):
    def work(self, handler, **options) -> None:
        worker = qserver.Worker(handler, self.queue, lease=3, **options)
        thread = threading.Thread(target=worker.run, daemon=True)
        thread.start()
        self.addCleanup(thread.join, 60)
        self.addCleanup(worker.stop)

    def run_until_lost(self, job: qserver.Job) -> None:
        if job.body:
            self.log.write_text("running")
            while not job.is_lost():
                time.sleep(0.01)
        self.log.write_text(f"lost: {job.is_lost()}")

    def test_handler_learns_of_cancellation(self) -> None:
        async def in_loop(job: qserver.Job) -> None:
            await asyncio.to_thread(self.run_until_lost, job)

        for handler, timeout in (self.run_until_lost, 600), (self.run_until_lost, None), (in_loop, None):
            self.setUp()
            self.api("settings", "PATCH", {"max_deliveries": None})
            self.client.enqueue(self.queue, "long", key="k")
            self.work(handler, timeout=timeout)
            self.eventually(self.log.read_text, "running")
            self.assertTrue(self.client.cancel(self.queue, "k", running=True))
            self.eventually(self.log.read_text, "lost: True")

            self.client.enqueue(self.queue, "")
            self.eventually(self.log.read_text, "lost: False")
            self.wait_counts()

    def test_member_that_cancels_its_batch_logs_nothing(self) -> None:
        def handler(job: qserver.Job) -> None:
            self.client.cancel_batch(job.batch)
            self.client.enqueue(self.queue, "refused", batch=job.batch)

        batch = self.client.open_batch(self.queue + ".callback", "")
        self.client.enqueue(self.queue, "", batch=batch)
        with self.assertNoLogs("qserver", "WARNING"):
            self.work(handler)
            result = self.client.reserve(self.queue + ".callback", wait=100).batch_result
            self.doCleanups()  # the worker reports all outcomes before it stops
        self.assertEqual((result.state, result.canceled, result.total, result.removed), ("aborted", True, 1, 1))

    def test_outage_counts_as_a_loss(self) -> None:
        server = self.enterContext(closing(Server()))
        self.enterContext(qserver.Client(server.url)).enqueue(self.queue, "long")
        self.work(self.run_until_lost, url=server.url)
        self.eventually(self.log.read_text, "running")
        server.process.kill()
        self.eventually(self.log.read_text, "lost: True")

    def test_job_that_was_wrongly_presumed_lost_runs_again(self) -> None:
        def handler(job: qserver.Job) -> None:
            if self.log.read_text():
                self.log.write_text("finished")
            else:
                self.run_until_lost(job)

        self.enterContext(mock.patch("qserver._keeper.Keeper.known_lost", return_value=True))
        self.api("settings", "PATCH", {"max_deliveries": None})
        self.client.enqueue(self.queue, "long")
        self.work(handler, timeout=600)
        self.eventually(self.log.read_text, "finished")
        self.wait_counts()
