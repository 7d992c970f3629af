"""AsyncClient, and the worker on an application's event loop."""
import asyncio
import contextvars
import os
import re
import threading
import time
from collections.abc import Awaitable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from typing import Any
from unittest import mock

import qserver

from .network import Proxy
from .support import SERVER, Case

POOL = contextvars.ContextVar("pool")


def run(main):
    return asyncio.run(asyncio.wait_for(main, 120))


class Client(Case):
    def test_has_the_methods_for_producers(self):
        for_consumers = {"reserve", "ack", "ack_failed", "fail", "bury", "requeue", "extend"}
        missing = {name for name in vars(qserver.Client) if name[0] != "_"} - set(vars(qserver.AsyncClient))
        self.assertEqual(missing, for_consumers)

    def test_close_waits_for_calls_and_ends_the_threads(self):
        async def main():
            async with client:
                calls = [asyncio.create_task(client.add(self.queue, "", key=i % 5)) for i in range(10)]
                await asyncio.sleep(0)
            self.assertEqual([thread for thread in threading.enumerate() if thread.name.startswith("qserver_")], [])
            self.assertEqual((client._client._pool._idle, sum(await asyncio.gather(*calls))), ([], 5))

        client = qserver.AsyncClient()
        run(main())
        self.assertEqual(run(client.counts(self.queue)).ready, 5)
        run(client.close())

    def test_fork(self):
        client = qserver.AsyncClient()
        run(client.enqueue(self.queue, ""))
        if not (child := os.fork()):
            try:
                run(client.enqueue(self.queue, ""))
            finally:
                os._exit(0)
        os.waitpid(child, 0)
        self.assertEqual(run(client.counts(self.queue)).ready, 2)
        run(client.close())

    def test_outage_delays_only_its_calls(self):
        async def main():
            async with qserver.AsyncClient(proxy.url + "?timeout=600&retry=600") as client, qserver.AsyncClient() as healthy:
                calls = [asyncio.create_task(client.enqueue(self.queue, "")) for _ in range(70)]
                await asyncio.sleep(0)
                await asyncio.get_running_loop().getaddrinfo("127.0.0.1", 1)
                await healthy.ping()
                self.assertFalse(any(call.done() for call in calls))

                calls.pop().cancel()  # it has no connection yet, so it is never sent
                await asyncio.sleep(0)
                proxy.state = "up"
                while (await asyncio.wait(calls, timeout=0.1))[1]:
                    proxy.disconnect()

        proxy = self.enterContext(Proxy(SERVER, "frozen"))
        run(main())
        self.assertEqual(self.client.counts(self.queue).ready, 69)

    def test_wait_for_a_thread_is_bounded(self):
        def stuck_messages():
            gate.wait(120)
            yield from ()

        async def main():
            async with qserver.AsyncClient(SERVER.url + "?retry=0&timeout=0.05") as client:
                stuck = asyncio.create_task(client.enqueue_many(stuck_messages()))
                await asyncio.sleep(0)
                with self.assertRaisesRegex(qserver.OutcomeUnknown, "^nothing was sent"):
                    await client.enqueue(self.queue, "")
                gate.set()
                await asyncio.gather(stuck, return_exceptions=True)

        gate = threading.Event()
        self.enterContext(mock.patch("qserver.async_client.MAX_CONNECTIONS", 1))
        run(main())
        self.assertEqual(self.client.counts(self.queue).ready, 0)


class SharedEnqueues(Case):
    def setUp(self) -> None:
        super().setUp()
        self.proxy = self.enterContext(Proxy(SERVER))

    def producer(self, options: str = "timeout=120") -> qserver.AsyncClient:
        """Returns a client with one idle connection."""
        client = qserver.AsyncClient(f"{self.proxy.url}?{options}")
        self.addCleanup(lambda: run(client.close()))
        run(client.ping())
        return client

    def together(self, *calls: Awaitable[object]) -> list[Any]:
        async def main() -> list[Any]:
            return await asyncio.gather(*calls, return_exceptions=True)

        return run(main())

    def test_one_connection_one_write_and_no_thread(self) -> None:
        client = self.producer()
        self.proxy.forwarded.clear()
        with mock.patch("qserver._pipeline._PATIENCE", 120), mock.patch.object(ThreadPoolExecutor, "submit") as submit:
            submit.side_effect = RuntimeError("a thread was used")
            ids = self.together(*(client.enqueue(self.queue, str(number)) for number in range(50)))

        self.assertEqual([type(each) for each in ids], [int] * 50)
        self.assertEqual(self.proxy.accepted, 1)
        self.assertEqual(self.proxy.forwarded[0].count(b"ms "), 50)
        jobs = iter(lambda: self.client.reserve(self.queue), None)
        self.assertEqual({job.id: int(job.body) for job in jobs}, dict(zip(ids, range(50))))

    def test_each_call_has_its_own_result(self) -> None:
        client = self.producer()
        self.api("settings", "PATCH", {"max_items": 2})
        results = self.together(
            client.enqueue(self.queue, "", dedup=1), client.enqueue(self.queue, "", dedup=1),
            client.enqueue(self.queue, "", batch=f"{self.queue}:missing"), client.enqueue(self.queue, 7),
            client.add(self.queue, "", key=1), client.add(self.queue, "", key=1), client.enqueue(self.queue, ""),
        )
        self.assertEqual(
            [result if isinstance(result, bool | None) else type(result) for result in results],
            [int, None, qserver.BatchNotFound, TypeError, True, False, qserver.NotStored],
        )

    def test_each_call_has_its_own_exception(self) -> None:
        client = self.producer()
        self.proxy.rewrite = lambda data: data.replace(b"END", b"CLIENT_ERROR unauthenticated")
        self.proxy.disconnect()
        first, second = self.together(client.enqueue(self.queue, ""), client.enqueue(self.queue, ""))
        self.assertEqual([type(first), type(second)], [qserver.AuthenticationFailed] * 2)
        self.assertIsNot(first, second)

    def test_canceling_a_call_leaves_the_others(self) -> None:
        async def main() -> None:
            unsent, sent, kept = (asyncio.create_task(client.enqueue(self.queue, body)) for body in "abc")
            await asyncio.sleep(0)
            unsent.cancel()
            await asyncio.sleep(0)
            sent.cancel()
            self.assertIsInstance(await kept, int)
            self.assertEqual([unsent.cancelled(), sent.cancelled()], [True, True])

        client = self.producer()
        run(main())
        self.assertEqual([job.body for job in iter(lambda: self.client.reserve(self.queue), None)], [b"b", b"c"])

    def test_late_replies_are_awaited_without_a_resend(self) -> None:
        client = self.producer()
        self.proxy.delay = 0.06
        ids = self.together(client.enqueue(self.queue, ""), client.enqueue(self.queue, ""))
        self.assertEqual([type(each) for each in ids], [int, int])
        self.assertEqual(b"".join(self.proxy.forwarded).count(b"ms "), 2)

    def test_retried_call_delays_no_confirmed_one(self) -> None:
        async def main() -> None:
            confirmed, retried = (asyncio.create_task(client.enqueue(self.queue, "")) for _ in range(2))
            self.assertIsInstance(await confirmed, int)
            self.assertFalse(retried.done())
            self.api("settings", "PATCH", {"max_items": 2})
            self.assertIsInstance(await retried, int)

        client = self.producer("timeout=120&retry=120")
        self.api("settings", "PATCH", {"max_items": 1})
        self.proxy.rewrite = lambda data: re.sub(rb"(?m)^NS.*\r", b"SERVER_ERROR no leader\r", data)
        run(main())
        self.assertEqual(self.client.counts(self.queue).ready, 2)

    def test_stopped_loop_holds_up_neither_calls_nor_close(self) -> None:
        self.enterContext(mock.patch("qserver._pool.MAX_CONNECTIONS", 1))
        client = self.producer("timeout=120")
        with closing(asyncio.new_event_loop()) as loop:
            stranded = loop.create_task(client.enqueue(self.queue, ""))
            for _ in range(2):  # the call, and then its write
                loop.stop()
                loop.run_forever()

            self.assertIsInstance(run(client.enqueue(self.queue, "")), int)
            run(client.close())
            self.assertIsInstance(loop.run_until_complete(stranded), int)


class Worker(Case):
    def test_canceled_worker_finishes_its_jobs_on_the_callers_loop(self):
        async def handler(job):
            await POOL.get().wait()
            await POOL.get().wait()
            if job.body == b"never":
                raise qserver.PermanentError("no")

        async def main():
            POOL.set(barrier := asyncio.Barrier(3))
            task = asyncio.create_task(qserver.Worker(handler, self.queue, concurrency=2).run_async())
            await barrier.wait()
            for _ in range(2):
                task.cancel()
                await asyncio.sleep(0.01)
            await barrier.wait()
            await asyncio.wait([task])
            self.assertTrue(task.cancelled())

        self.client.enqueue_many(qserver.Message(self.queue, body) for body in ("", "never", "unstarted"))
        with self.assertLogs("qserver", "ERROR"):
            run(main())
        self.assertEqual(self.client.counts(self.queue), (1, 0, 0, 1))

    def test_canceled_job_cancels_its_handler(self):
        async def handler(job):
            self.client.cancel(self.queue, job.key, running=True)
            worker.stop()
            try:
                await asyncio.sleep(30)
            except asyncio.CancelledError:
                await asyncio.sleep(0.01)
                cleaned.append(job.key)
                raise

        cleaned = []
        self.api("settings", "PATCH", {"max_deliveries": 100})
        for key, work in ("run", lambda: worker.run()), ("run_async", lambda: run(worker.run_async())):
            self.client.enqueue(self.queue, "", key=key)
            worker = qserver.Worker(handler, self.queue, lease=3)
            with self.assertNoLogs("qserver", "ERROR"):
                work()
        self.assertEqual(cleaned, ["run", "run_async"])
        self.assertEqual(self.client.counts(self.queue), (0, 0, 0, 0))

    def test_end_of_the_loop_returns_the_running_job(self):
        async def main():
            async def handler(job):
                started.set()
                await asyncio.sleep(600)

            started = asyncio.Event()
            tasks.append(asyncio.create_task(qserver.Worker(handler, self.queue).run_async()))
            await started.wait()

        tasks = []
        self.client.enqueue(self.queue, "")
        with self.assertNoLogs("qserver", "ERROR"):
            run(main())
        self.assertEqual(self.client.counts(self.queue), (1, 0, 0, 0))

        loop = asyncio.new_event_loop()  # closed without canceling its tasks
        loop.set_exception_handler(lambda *_: None)
        loop.run_until_complete(main())
        loop.close()
        self.wait_counts(ready=1)

    def test_lease_is_extended_while_the_loop_is_blocked(self):
        async def handler(job):
            worker.stop()
            deadline = time.monotonic() + 120
            while sum(data.count(b"id=%d " % job.receipt) for data in proxy.forwarded) < 1 and time.monotonic() < deadline:
                time.sleep(0.02)
            extended.append(time.monotonic() < deadline)

        extended, proxy = [], self.enterContext(Proxy(SERVER))
        self.api("settings", "PATCH", {"max_deliveries": 100})
        self.client.enqueue(self.queue, "")
        worker = qserver.Worker(handler, self.queue, url=proxy.url, lease=2)
        run(worker.run_async())
        self.assertEqual(extended, [True])

    def test_errors_are_not_left_in_the_task(self):
        async def handler(job):
            pass

        self.assertRaisesRegex(TypeError, "async def", qserver.Worker(lambda job: handler(job), self.queue).run_async)
        with mock.patch("sys.executable", str(self.dir / "missing")), self.assertLogs("qserver", "ERROR") as logs:
            self.assertRaises(ChildProcessError, run, qserver.Worker(handler, self.queue).run_async())
        self.assertIn("the worker has stopped: cannot start", logs.output[0])

    def test_blocking_run_in_a_running_loop(self):
        async def coroutine(job):
            worker.stop()

        async def main():
            self.assertRaisesRegex(RuntimeError, "run_async", qserver.Worker(coroutine, self.queue).run)
            worker.run()

        def handler(job):
            worker.stop()
            return "a result"

        worker = qserver.Worker(handler, self.queue)
        self.client.enqueue(self.queue, "")
        run(main())
        self.assertEqual(self.client.counts(self.queue), (0, 0, 0, 0))
