import asyncio
import copy
import json
import os
import pickle
import sys
import threading
import time
from datetime import timedelta
from pathlib import Path
from unittest import mock

import qserver
from qserver.cli import load_handler

from .support import WORKER, Case


class Client(Case):
    def test_urls(self):
        vectors = json.loads((Path(__file__).parents[2] / "testdata" / "urls.json").read_text())
        for want in vectors["valid"]:
            url = qserver.URL.parse(want.pop("url"))
            want["hosts"] = tuple(host.get("path") or (host["host"], host["port"]) for host in want["hosts"])
            self.assertEqual({**url._asdict(), "prefix": url.prefix}, want)
            self.assertNotIn("s3cret", f"{url} {url!r}")
        for vector in vectors["invalid"]:
            with self.assertRaises(ValueError, msg=vector["why"]) as caught:
                qserver.URL.parse(vector["url"])
            self.assertNotIn("s3cret", str(caught.exception))
            self.assertIn(vector.get("says", ""), str(caught.exception))

    def test_refused_login_is_named_while_another_host_is_down(self):
        def connect(server, *_):
            raise qserver.AuthenticationFailed("wrong password") if "127.0.0.2" in str(server) else OSError("down")

        for hosts in "127.0.0.1:1,127.0.0.2:1", "127.0.0.2:1,127.0.0.1:1":
            with mock.patch("qserver._pool.Pool._connect", side_effect=connect):
                with self.assertRaisesRegex(qserver.Unavailable, "wrong password"):
                    qserver.Client(f"qserver://{hosts}?retry=1").enqueue("q", b"")

    def test_copies_of_a_url_keep_the_prefix(self):
        plain, url = qserver.URL.parse("a"), qserver.URL.parse("a?prefix=shop.")
        for other in copy.deepcopy(url), pickle.loads(pickle.dumps(url)), url._replace(retry=15), qserver.URL.parse(repr(url)):
            self.assertEqual((other, other.prefix), (url, "shop."))
        for other in plain, qserver.URL.parse("a?prefix=blog."):
            self.assertEqual([url == other, other == url, url != other, other != url], [False, False, True, True])
            self.assertEqual(len({url, other, url._replace()}), 2)

    def test_prefix(self):
        shop = self.enterContext(qserver.Client(os.environ["QSERVER_URL"] + "?prefix=shop."))
        queue = "shop." + self.queue
        queues = [*(f"{i:q<5}" for i in range(800)), queue]  # one get only without the prefix
        shop.enqueue(queue, "")
        self.assertEqual([shop.counts(queue).ready, self.client.counts("shop." + queue).ready], [1, 1])
        self.assertTrue(shop.requeue(shop.reserve(queue)))
        self.assertTrue(shop.fail(shop.reserve(queues), "no", backoff=0.001))
        job = shop.reserve(queue, wait=60)
        self.assertEqual([job.queue, shop.extend(job), shop.bury(job, "no")], [queue, True, True])
        shop.enqueue_many([qserver.Message(job.queue, "")] * 3)
        self.assertEqual([shop.ack(shop.reserve(queue)), shop.ack_failed(shop.reserve(queues), "no"), shop.purge(queue)], [True, True, 1])

    def test_timedelta_and_numeric_dedup(self):
        self.assertTrue(self.client.enqueue(self.queue, "", delay=timedelta(days=1), ttl=timedelta(days=2), dedup=7))
        self.assertIsNone(self.client.enqueue(self.queue, "", dedup="7"))
        self.assertEqual(self.client.counts(self.queue), (0, 0, 1, 0))

    def test_none_is_not_a_key(self):
        with self.assertRaisesRegex(ValueError, "invalid key None"):
            self.client.cancel(self.queue, None)

    def test_missing_handler(self):
        self.assertRaisesRegex(SystemExit, "no such file or module: mails", load_handler, "mails")

    def test_commands(self):
        client = self.client
        for queue, trace in (self.queue.ljust(250, "x"), "t"), (self.queue + ",é", "a,delay=9"):
            message = client.enqueue(queue, b"\r\n\xff", trace=trace, dedup="d", ttl=40 * 86400)
            self.assertIsNone(client.enqueue(queue, "", dedup="d"))
            self.assertTrue(client.requeue(client.reserve(queue)))
            job = client.reserve(["empty", queue, "other"])
            self.assertEqual(job, (queue, b"\r\n\xff", message, job.receipt, 1, trace, ""))
            self.assertEqual([client.extend(job), client.bury(job, "é" * 70_000)], [True, True])
            self.assertEqual([client.extend(job), client.ack(job), client.fail(job, OSError())], [False] * 3)
            client.enqueue(queue, "", delay=3600)
            self.assertEqual(client.counts(queue), (0, 0, 1, 1))
            self.assertEqual(client.purge(queue), 1)
        self.assertEqual((client.counts("empty"), client.purge("empty")), ((0, 0, 0, 0), 0))

    def test_ack_failed_deletes_the_job(self):
        for queue in self.queue, self.queue.ljust(250, "x"):
            self.client.enqueue(queue, "")
            job = self.client.reserve(queue)
            self.assertEqual([self.client.ack_failed(job, KeyError("key")), self.client.ack_failed(job, "again")], [True, False])
            self.assertEqual(self.client.counts(queue), (0, 0, 0, 0))

    def test_long_list_of_queues(self):
        queues = [f"{self.queue}{i}".ljust(250, "x") for i in range(300)] + [self.queue + ",last"]
        for queue in queues[-1], queues[150], queues[3]:
            self.client.enqueue(queue, "")
        self.assertEqual([self.client.reserve(queues).queue for _ in range(3)], [queues[3], queues[150], queues[-1]])
        self.assertIsNone(self.client.reserve(queues, wait=0.01))
        self.client.enqueue(queues[200], "late", delay=0.3)
        self.assertEqual(self.client.reserve(queues, wait=100)[:2], (queues[200], b"late"))

    def test_bulk_reports_what_was_stored(self):
        with self.assertRaises(ValueError):
            self.client.enqueue_many([qserver.Message(self.queue, ""), qserver.Message("a/b", "")])
        self.api("settings", "PATCH", {"max_items": 700})
        with self.assertRaises(qserver.BulkError) as caught:
            self.client.enqueue_many([qserver.Message(self.queue, "")] * 2000)
        self.assertEqual(list(caught.exception.stored), list(range(700)))
        self.assertIsInstance(caught.exception.errors[700], qserver.NotStored)

    def test_fork(self):
        self.client.enqueue(self.queue, "")
        child = os.fork()
        try:
            counts = {self.client.counts(self.queue if child else "empty").ready for _ in range(300)}
        finally:
            if not child:
                os._exit(0)
        os.waitpid(child, 0)
        self.assertEqual(counts, {1})


class Worker(Case):
    def work(self, handler, bodies, **options):
        self.client.enqueue_many(qserver.Message(self.queue, body) for body in bodies)
        worker = qserver.Worker(handler, self.queue, **options)
        thread = threading.Thread(target=worker.run, daemon=True)
        thread.start()
        self.addCleanup(thread.join, 60)
        self.addCleanup(worker.stop)

    def test_failure_is_logged_while_the_question_about_a_cancellation_hangs(self) -> None:
        logged = threading.Event()
        self.enterContext(mock.patch("qserver.worker.log.error", lambda *_, **__: logged.set()))
        questions = self.enterContext(mock.patch("qserver._consumer.question_pool")).return_value
        questions.once.side_effect = lambda _: [logged.wait(40)]

        self.work(lambda job: int(job.body), ["x"])
        self.assertTrue(logged.wait(20))
        self.assert_dead("ValueError: invalid literal")

    def test_async_jobs_share_a_loop(self):
        barrier = asyncio.Barrier(3)

        async def handler(job):
            await barrier.wait()
            return sys.exit(0) if job.body == b"exit" else int(job.body)

        self.work(handler, ["1", "exit", "x"], concurrency=3)
        self.assert_dead("SystemExit: 0", "ValueError: invalid literal")

    def test_async_timeout(self):
        async def handler(job):
            await asyncio.Event().wait()

        self.work(handler, [""], timeout=0.01)
        self.assert_dead("TimeoutError")

    def test_crashed_job_process_is_replaced(self):
        self.work(lambda job: job.body and os._exit(3), ["crash", ""], timeout=600)
        self.assert_dead("WorkerLost: .* status 3")

    def test_killed_worker_releases_its_job(self):
        self.client.enqueue(self.queue, f"wait {self.dir}/never")
        worker = self.spawn(*WORKER, "--lease=3600", "handler", self.queue)
        self.eventually(self.runs, 1)
        worker.kill()
        self.assert_dead("WorkerLost")

    def test_forked_children_are_not_workers(self):
        for options in [], ["--timeout=600"]:
            self.setUp()
            self.client.enqueue(self.queue, "")
            self.spawn(*WORKER, *options, "handler:forks", self.queue)
            self.eventually(lambda: self.client.counts(self.queue)[:3], (0, 0, 0))
            self.assertEqual((self.client.counts(self.queue).dead, self.runs()), (0, 1))

    def test_handler_that_holds_the_gil_keeps_its_lease(self):
        for lease in 1, 5, 30:  # a loaded machine can lose a short lease
            self.setUp()
            os.mkfifo(self.dir / "fifo")
            self.client.enqueue(self.queue, f"gil {self.dir}/fifo")
            self.spawn(*WORKER, f"--lease={lease}", "handler:work", self.queue)
            self.eventually(lambda: bool(self.runs() or self.client.counts(self.queue).dead), True)
            time.sleep(2 * lease)
            if self.client.counts(self.queue).reserved:
                (self.dir / "fifo").write_text("")
                self.eventually(lambda: self.client.counts(self.queue).reserved, 0)
                return
        self.fail("every lease expired")
