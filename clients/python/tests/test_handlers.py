"""What a handler can raise, and what is logged, in each kind of runner."""
import asyncio
import contextvars
import logging
import logging.handlers
import queue
import signal
import sys
import threading
import time
import traceback
from datetime import UTC, datetime, timedelta
from unittest import mock

import qserver

from .support import WORKER, Case

TENANT = contextvars.ContextVar("tenant", default="nobody")


def call_deeply(depth, action):
    return call_deeply(depth - 1, action) if depth else action()


class Base(Case):
    """Errors go to the log file, which forked processes share."""

    asynchronous, timeout = False, None

    def setUp(self):
        super().setUp()
        self.api("settings", "PATCH", {"max_deliveries": 5})
        self.add_log_handler(logging.FileHandler(self.log)).addFilter(self.annotate)

    def add_log_handler(self, handler):
        handler.setLevel(logging.ERROR)
        logging.getLogger("qserver").addHandler(handler)
        self.addCleanup(handler.close)
        self.addCleanup(logging.getLogger("qserver").removeHandler, handler)
        return handler

    def annotate(self, record):
        error = record.exc_info and record.exc_info[1]
        frames = [frame.name for frame in traceback.extract_tb(error and error.__traceback__)]
        with self.log.open("a") as file:
            print(repr(error), frames.count("call_deeply"), TENANT.get(), file=file)
        return False

    def work(self, handler, **counts):
        """Runs a worker until the queue has these counts, and returns the errors that it has logged."""
        async def in_coroutine(job):
            handler(job)

        worker = qserver.Worker(in_coroutine if self.asynchronous else handler, self.queue, timeout=self.timeout, backoff=3600)
        thread = threading.Thread(target=worker.run, daemon=True)
        thread.start()
        try:
            self.wait_counts(**counts)
        finally:
            worker.stop()
            thread.join(120)
        return self.log.read_text().splitlines()


class Threads(Base):
    def test_outcomes(self):
        def handler(job):
            TENANT.set(job.body.decode())
            if job.body == b"later":
                raise qserver.RetryLater(timedelta(hours=1))
            if job.body == b"never":
                raise qserver.PermanentError("no such customer")
            if job.body.startswith(b"canceled"):
                self.client.cancel(job.queue, job.key, running=True)
                raise qserver.PermanentError if job.body.endswith(b"never") else qserver.RetryLater(3600)
            try:
                call_deeply(9, lambda: {}[job.body.decode()])
            except KeyError as error:
                if job.body == b"cause":
                    raise qserver.PermanentError from error
                raise

        for body in "canceled never", "canceled later", "later", "never", "cause", "fails":
            self.client.enqueue(self.queue, body, key=body)
        self.assertEqual(
            self.work(handler, delayed=2, dead=2),
            ["PermanentError('no such customer') 0 never", "KeyError('cause') 10 cause", "KeyError('fails') 10 fails"],
        )
        messages = self.api("messages?state=delayed")["messages"] + self.api("messages?state=dead")["messages"]
        self.assertEqual(
            {each["key"]: (each["deliveries"], each.get("error", "").partition("\n")[0]) for each in messages},
            {"later": (0, ""), "fails": (1, "KeyError: 'fails'"), "cause": (1, "KeyError: 'cause'"),
             "never": (1, "PermanentError: no such customer")},
        )


class Tasks(Threads):
    asynchronous = True


class Processes(Threads):
    timeout = 600

    def test_failure_reaches_a_queue_listener(self):
        def handler(job):
            raise KeyError(job.body)

        def is_wanted(record):
            return "noise" not in record.getMessage()

        logging.getLogger("qserver").addFilter(is_wanted)
        self.addCleanup(logging.getLogger("qserver").removeFilter, is_wanted)
        records = self.add_log_handler(logging.handlers.QueueHandler(queue.SimpleQueue())).queue
        self.client.enqueue_many(qserver.Message(self.queue, body) for body in ("noise", ""))
        self.work(handler, delayed=2)
        self.assertEqual(records.qsize(), 1)
        self.assertIn("failed on attempt 1: KeyError", records.get().getMessage())

    def test_stalled_sentry_delays_only_one_failure_and_the_stop(self):
        def flush(timeout):
            with self.log.open("a") as file:
                print("flush", file=file)
            time.sleep(timeout)

        self.enterContext(mock.patch.dict(sys.modules, sentry_sdk=mock.Mock(flush=flush)))
        self.enterContext(mock.patch("qserver._sentry.FLUSH_TIME", 0.01))
        self.client.enqueue_many([qserver.Message(self.queue, "")] * 5)
        self.assertEqual(self.work(lambda job: 1 / 0, delayed=5).count("flush"), 2)


class Shutdown(Case):
    """With one attempt, a job that is blamed for the shutdown would be a dead letter."""

    HANDLER = """if True:
        import os, sys, time, qserver

        def work(job):
            with open(os.environ["TEST_LOG"], "a") as log:
                print("start ", file=log)
            while job.body == b"ignores":
                time.sleep(600)
            while not job.is_lost():
                time.sleep(0.01)
            if job.body == b"raises":
                raise qserver.PermanentError

        if __name__ == "__main__":
            qserver.Worker(work, sys.argv[1], shutdown_timeout=0.1).start()
            while not os.path.getsize(os.environ["TEST_LOG"]):
                time.sleep(0.01)
    """

    def assert_released(self, count):
        self.wait_counts(ready=count)
        self.assertEqual([each["deliveries"] for each in self.api("messages?state=ready")["messages"]], [0] * count)

    def test_every_runner_releases_its_jobs(self):
        """The workers run together, because each waits five seconds for a handler."""
        (handler := self.dir / "stopping.py").write_text(self.HANDLER)
        own_log = self.dir / "embedded"
        own_log.touch()
        self.client.enqueue(embedded_queue := self.queue + "-embedded", "ignores")
        embedded = self.spawn(handler, embedded_queue, TEST_LOG=str(own_log))

        workers = []
        for bodies, *options in (
            (["ignores"],), (["ignores", "returns", "raises"], "--shutdown-timeout=0.1"),
            (["ignores", "returns", "raises"], "--shutdown-timeout=0.1", "--timeout=600"),
        ):
            started = self.runs() + len(bodies)
            self.client.enqueue_many(qserver.Message(self.queue, body) for body in bodies)
            workers.append(self.spawn(*WORKER, f"--concurrency={len(bodies)}", *options, handler, self.queue))
            self.eventually(self.runs, started)
        for worker in workers:
            worker.terminate()
        self.eventually(lambda: self.client.counts(self.queue).ready >= 4, True)
        time.sleep(0.6)  # an earlier signal would count as a repeat
        workers[0].send_signal(signal.SIGINT)

        self.assertEqual([worker.wait(60) for worker in (*workers, embedded)], [0] * 4)
        self.assert_released(self.runs())
        self.assertEqual(self.client.counts(embedded_queue), (1, 0, 0, 0))

    def test_only_a_job_that_was_not_told_to_stop_is_acked(self):
        def finishes(job):
            worker.stop()
            time.sleep(0.3)

        async def swallows(job):
            worker.stop()
            try:
                await asyncio.sleep(60)
            except asyncio.CancelledError:
                pass

        self.client.enqueue(self.queue, "")
        for handler, left in (swallows, 1), (finishes, 0):
            worker = qserver.Worker(handler, self.queue, shutdown_timeout=0.01)
            worker.run()
            self.assert_released(left)


class Others(Base):
    def test_times_and_last_attempt(self):
        now = datetime.now(UTC)
        self.api("settings", "PATCH", {"max_deliveries": 2})
        self.client.enqueue_many([qserver.GroupedMessage(self.queue, "", at=now + timedelta(hours=1))])
        self.client.enqueue(self.queue, "", at=now - timedelta(hours=1))
        self.wait_counts(ready=1, delayed=1)
        for last in False, True:
            job = self.client.reserve(self.queue, wait=60)
            self.assertIs(job.last_attempt, last)
            self.assertTrue(now - timedelta(milliseconds=1) <= job.enqueued_at <= datetime.now(UTC))
            self.client.fail(job, "no", backoff=0.001)

        for problem, options in {
            "both": {"at": now, "delay": 0}, "time zone": {"at": datetime.now()},
            "ttl": {"at": now + timedelta(hours=1), "ttl": 60},
        }.items():
            self.assertRaisesRegex(ValueError, problem, self.client.enqueue, self.queue, "", **options)

    def test_ordered_members_of_a_batch(self):
        def handler(job):
            runs.append((job.body, job.attempt))
            if len(runs) == 1:
                raise qserver.RetryLater(0.05)
            if job.body == b"second":
                raise qserver.PermanentError

        runs = []
        batch = self.client.open_batch(self.queue + "-done", "")
        for body in "first", "second":
            self.client.enqueue(self.queue, body, batch=batch, group="g", group_limit="ordered")
        self.client.close_batch(batch)
        self.work(handler, dead=1)
        self.assertEqual(runs, [(b"first", 1), (b"first", 1), (b"second", 1)])
        result = self.client.reserve(self.queue + "-done", wait=60).batch_result
        self.assertEqual((result.done, result.dead), (1, 1))

    def test_invalid_delays(self):
        for delay in 0, -1, timedelta(0), float("nan"), float("inf"):
            self.assertRaisesRegex(ValueError, "delay must be positive", qserver.RetryLater, delay)
        for delay in None, "30":
            self.assertRaisesRegex(TypeError, "number of seconds", qserver.RetryLater, delay)

    def test_subclass_without_a_valid_delay_fails_only_its_job(self):
        class Limited(qserver.RetryLater):
            def __init__(self, delay):
                if delay:
                    self.delay = delay

        def handler(job):
            worker.stop()
            raise Limited(job.body)

        self.api("settings", "PATCH", {"max_deliveries": 1})
        for body in "", "30":
            self.client.enqueue(self.queue, body)
            worker = qserver.Worker(handler, self.queue)
            worker.run()
        self.assert_dead("AttributeError: .*delay", "TypeError: delay must be a number")

    def test_start_line(self):
        url = self.client.url._replace(user="ann", password="s3cret")
        worker = qserver.Worker(print, [self.queue, "bulk"], url=url, name="w1")
        worker.stop()
        with self.assertLogs("qserver", "INFO") as logs:
            worker.run()
        self.assertEqual(logs.output[0], f"INFO:qserver:worker w1 started: server {url!r}, queues {self.queue}, bulk")
        self.assertNotIn("s3cret", logs.output[0])
