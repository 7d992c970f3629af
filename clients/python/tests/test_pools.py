"""A Celery worker with each of the pools."""
import json
import os
import re
import signal
import subprocess
import time
from contextlib import closing
from datetime import UTC, datetime, timedelta
from pathlib import Path

import celery
import qserver.celery
from celery import Celery

from .network import Proxy
from .server import Server
from .support import SERVER, Case

import split_result
import tasks


def only(*pools, reason):
    return lambda test: lambda self: test(self) if self.pool in pools else self.skipTest(reason)


class Pool:
    def start(self, *flags, **options):
        self.slots = 1 if self.pool == "solo" else 2
        flags = "-P", self.pool, "-c", str(self.slots), "-Q", self.queue, *flags
        return self.spawn("-m", "celery", "-q", "-A", "tasks", "worker", *flags, TEST_POOL=self.pool, **options)

    def send(self, task, *args, **options):
        task.apply_async(args, queue=self.queue, **options)

    def test_retry_stays_the_same_job(self):
        """The queue allows one attempt, and the worker extends its leases while a task's on_retry runs."""
        ways = "raised", "automatic", "unthrown", "failing", "in bulk", "before start", "protocol 1"
        for way in ways:
            app = Celery(broker=SERVER.url, set_as_current=False, task_protocol=1 if way == "protocol 1" else 2)
            for retries in 2, 0:
                app.send_task("in turn", [way, retries], queue=self.queue, qserver_group=way, qserver_group_limit="ordered")
        self.send(tasks.slow_to_report)
        worker = self.start("-f", self.dir / "output", TEST_OPTIONS='{"lease": 3}')
        self.wait_counts()
        for way in ways:
            events = [line.removeprefix(way) for line in self.log.read_text().splitlines() if line.startswith(way)]
            self.assertEqual((way, events), (way, [f" {left} {event}" for left in (2, 1, 0, 0) for event in ("starts", "ends")]))
        failures = {failure["last_error"].split("\n")[0]: failure["count"] for failure in self.api("failures")["failures"]}
        self.assertEqual(failures, {f"RuntimeError: {way}": 2 for way in ways if way != "failing"} | {"KeyError: 'later'": 2})

        self.send(tasks.superseded, self.queue, qserver_key="replaced")
        self.send(tasks.postponed, qserver_group="g", qserver_key="kept")
        self.wait_counts(delayed=2)
        worker.terminate()
        self.assertEqual(worker.wait(120), 0)
        self.assertNotRegex((self.dir / "output").read_text(), "lost|loses")
        self.assertTrue(self.client.cancel(self.queue, "replaced"))
        [retry] = self.api("messages?state=delayed")["messages"]
        self.assertEqual((retry["group"], retry["key"], retry["priority"]), ("g", "kept", 1024 + 7))
        self.assertTrue(self.client.cancel(self.queue, "kept"))

    @only("threads", reason="the pool makes no difference")
    def test_retry_stays_in_its_batch(self):
        self.send(tasks.postponed)
        job = self.client.reserve(self.queue)
        self.client.ack(job)
        batch = self.client.open_batch(self.queue + "-done", "")
        self.client.enqueue(self.queue, job.body, batch=batch)
        self.client.close_batch(batch)
        self.start()
        self.wait_counts(delayed=1)
        self.assertEqual(self.client.batch_info(batch).pending, 1)

    @only("threads", reason="the pool makes no difference")
    def test_retry_that_names_a_group_is_no_new_message(self):
        self.send(tasks.postponed, qserver_key="k", headers={"routed": True})
        self.start()
        self.wait_counts(delayed=1)
        [retry] = self.api("messages?state=delayed")["messages"]
        self.assertEqual((retry.get("key"), retry.get("group", "")), ("k", ""))

    @only("threads", reason="the pool makes no difference")
    def test_retry_into_another_queue_is_a_new_message(self):
        other = self.queue + "-other"
        self.start("-f", self.dir / "output")
        self.send(tasks.postponed, {"queue": other}, qserver_group="g", qserver_group_limit="ordered", qserver_key="k")
        self.eventually(lambda: self.client.counts(other).delayed, 1)
        self.wait_counts()
        [copy] = SERVER.api(f"queues/{other}/messages?state=delayed")["messages"]
        self.assertEqual((copy["group"], copy.get("key", "")), ("g", ""))
        self.assertEqual((self.dir / "output").read_text().count("loses its place"), 1)

    @only("threads", reason="the pool makes no difference")
    def test_refused_retry_is_no_new_message(self):
        self.api("settings", "PATCH", {"max_deliveries": 2})
        proxy = self.enterContext(Proxy(SERVER))
        proxy.rewrite = lambda data: data.replace(b" Lerror=", b" Lunknown=")
        self.send(tasks.postponed, qserver_key="k")
        self.start(QSERVER_URL=proxy.url)
        self.wait_counts(delayed=1)
        [retry] = self.api("messages?state=delayed")["messages"]
        self.assertEqual((retry.get("key"), retry.get("error", "").partition(":")[0]), ("k", "RetryRefused"))

    @only("prefork", reason="the pool has no children")
    def test_lost_child_that_celery_acks(self):
        for state in "SUCCESS", "STARTED":
            self.send(tasks.loses_its_child, task_id=state, qserver_key=state)
        self.start()
        self.eventually(lambda: self.client.counts(self.queue)[:2], (0, 0))
        self.assertEqual(self.client.counts(self.queue), (0, 0, 1, 0))
        self.assertTrue(self.client.cancel(self.queue, "STARTED"), "the retry must stay the same job")

    @only("prefork", "gevent", reason="the pool cannot stop a task")
    def test_time_limit_after_a_retry(self):
        self.send(tasks.lingers, "first", time_limit=600)
        self.start()
        self.eventually(lambda: self.runs("second") + self.client.counts(self.queue).dead, 1)
        self.assertEqual((self.runs("first"), self.runs("second")), (1, 1))
        self.wait_counts()

    @only("threads", reason="the pool makes no difference")
    def test_retry_is_not_sent_without_the_rest_of_its_bulk(self):
        SERVER.api(f"queues/{self.queue}-full/settings", "PATCH", {"max_items": 1})
        self.send(tasks.overflows, self.queue + "-full")
        self.start()
        self.assert_dead("BulkError")

    @only("prefork", "threads", reason="one pool of each kind is enough")
    def test_retry_after_the_reservation_has_ended(self):
        def cancel():
            self.assertTrue(self.client.cancel(self.queue, "k", running=True))

        def lose():  # as when a promoted slave lacks the task
            self.assertEqual(self.client.purge(self.queue), 1)

        def redeliver():  # the running task takes over the new delivery, and the worker lets go of the old one
            [message] = self.api("messages?state=reserved")["messages"]
            self.api("actions", "POST", {"do": "release"})
            self.eventually(lambda: f"message {message['id']} was lost" in (self.dir / "output").read_text(), True)

        self.api("settings", "PATCH", {"max_deliveries": None})
        self.start("-f", self.dir / "output", TEST_OPTIONS='{"lease": 600}')
        for name, task, end, want in (
            ("canceled", tasks.retries_late, cancel, [1, 0]),
            ("lost", tasks.retries_late, lose, [1, 0]),
            ("moved", tasks.retries_late, lose, [1, 0]),
            ("redelivered", tasks.retries_late, redeliver, [1, 1]),
            ("both", tasks.retries_late, lambda: (redeliver(), cancel()), [1, 0]),
            ("early", tasks.retries_early, self.wait_counts, [1, 1]),
            ("acked", tasks.retries_acked, self.wait_counts, [1, 1]),
        ):
            options = {"queue": self.queue + "-other"} if name == "moved" else {}
            self.send(task, name, f"wait {self.dir}/{name}", options, qserver_key="k")
            self.eventually(lambda: self.runs(f"{name} 0"), 1)
            end()
            (self.dir / name).touch()
            self.eventually(lambda: self.runs(f"{name} retried"), want[0])
            self.wait_counts()
            self.eventually(lambda: (name, [self.runs(f"{name} {retries}") for retries in (0, 1)]), (name, want))
        self.assertEqual((self.runs("lost 1"), sum(self.client.counts(self.queue + "-other"))), (0, 0))

    @only("threads", reason="the pool makes no difference")
    def test_task_is_neither_forked_nor_acked_if_its_retry_misses(self):
        """The first retry gets a stale receipt, as if it had come just before the worker took over a new delivery."""
        def spoil(data):
            stale = b" Lerror=" in data and self.runs("missed 0") == 1
            return re.sub(rb" C\d+ L", b" C999999999999999 L", data) if stale else data

        proxy = self.enterContext(Proxy(SERVER))
        proxy.rewrite = spoil
        self.send(tasks.retries_late, "missed", "", {})
        self.start(QSERVER_URL=proxy.url)
        self.wait_counts()
        self.assertEqual([self.runs(f"missed {retries}") for retries in (0, 1)], [2, 1])

    def test_outcomes_and_shutdown(self):
        for body in "fail boom", "exit":
            self.send(tasks.perform, body)
        self.send(tasks.perform, "first", link=tasks.perform.si("second").set(queue=self.queue), countdown=0.1)
        self.send(tasks.at_most_once, "fail but already acked")
        self.send(tasks.retried, "again")
        self.send(tasks.ignored)
        self.send(tasks.coroutine)
        self.send(tasks.retried_coroutine)
        self.send(tasks.continued_in_bulk)
        self.send(tasks.perform, "", serializer="pickle")
        tasks.app.send_task("missing", queue=self.queue)
        self.client.enqueue(self.queue, b"\xff")
        for body in "{", "[]":
            envelope = {"headers": {"task": "tasks.perform"}, "properties": {"delivery_tag": ""}, "content-type": "application/json"}
            self.client.enqueue(self.queue, json.dumps({**envelope, "body": body}))
        worker = self.start()
        self.assert_dead(
            "RuntimeError: boom", "RuntimeError: try 3", "(WorkerLostError|SystemExit)",
            "TypeError: .*unfinished", "TypeError: .*unfinished", "NotRegistered: 'missing'",
            "DecodeError: Expecting", "DecodeError: not a Celery", "InvalidTaskError: ContentDisallowed", "InvalidTaskError: KeyError",
        )
        self.assertEqual([self.runs(body) for body in ("first", "second", "again", "replacement")], [1, 1, 3, 1])

        blocked = f"wait {self.dir}/done"
        with qserver.celery.bulk():
            for _ in range(12):
                self.send(tasks.perform, blocked)
        self.eventually(lambda: self.runs(blocked), self.slots)
        worker.terminate()
        self.eventually(lambda: (self.dir / "log.stopping").exists(), True)
        (self.dir / "done").touch()
        self.assertEqual(worker.wait(120), 0)
        self.wait_counts(ready=12 - self.slots, dead=10)
        self.assertEqual(self.runs(blocked), self.slots)

    @only("prefork", "threads", reason="one pool of each kind is enough")
    def test_expected_and_retried_failures(self):
        self.send(tasks.expected, "expected")
        self.send(tasks.stores_its_failure)
        for cause in "exc", "context", "expected", "none":
            self.send(tasks.retried_once, cause)
        self.start()
        self.eventually(self.runs, 9)
        self.wait_counts()
        failures = self.api("failures")["failures"]
        errors = [failure["last_error"].split("\n")[0] for failure in failures]
        self.assertCountEqual(errors, ["KeyError: 'expected'", "LookupError: stored", "ValueError: busy", "OSError: no route"])

    @only("prefork", "threads", reason="one pool of each kind is enough")
    def test_last_attempt_calls_the_errback(self):
        self.api("settings", "PATCH", {"max_deliveries": 2, "backoff": "fixed:10ms"})
        want = ["errback tasks.rejects MaxRetriesExceededError"]
        self.send(tasks.rejects, link_error=tasks.errback.s())
        if self.pool == "prefork":
            want += ["errback tasks.kills WorkerLostError"] + ["start kills"] * 2
            self.send(tasks.kills, link_error=tasks.errback.s())
        self.start()
        self.wait_counts(dead=2 if self.pool == "prefork" else 1)
        self.eventually(lambda: sorted(self.log.read_text().splitlines()), sorted(want))

    def test_task_whose_lease_is_lost_does_not_start(self):
        self.api("settings", "PATCH", {"max_deliveries": None})
        proxy, blocked, output = self.enterContext(Proxy(SERVER)), f"wait {self.dir}/done", self.dir / "output"
        for _ in range(2):
            self.send(tasks.perform, blocked)
        worker = self.start("--prefetch-multiplier=9", "-f", output, QSERVER_URL=proxy.url, TEST_OPTIONS='{"lease": 2}')
        self.eventually(self.runs, self.slots)
        eta = datetime.now(UTC).replace(tzinfo=None) + timedelta(seconds=3)  # without a time zone, it waits in the worker
        self.send(tasks.perform, "eta", eta=eta.isoformat())
        waiting = {"batch": tasks.batched, "plain": tasks.perform, "early": tasks.at_most_once, "a": tasks.limited, "b": tasks.limited}
        for body, task in waiting.items():
            self.send(task, body, link_error=tasks.errback.s())
        self.wait_counts(reserved=8)
        proxy.state = "down"
        self.wait_counts(ready=8)
        proxy.state = "up"
        self.eventually(lambda: "was lost" in output.read_text(), True)
        (self.dir / "done").touch()
        self.wait_counts()
        worker.terminate()
        self.assertEqual(worker.wait(120), 0)
        self.assertEqual([self.runs(body) for body in ("eta", *waiting)], [1] * 6)
        self.assertNotIn("errback", self.log.read_text())

    @only("prefork", reason="the transport recognizes a copy before any pool sees it")
    def test_server_crash_starts_no_second_copy(self):
        """The crash loses the leases, unless the machine is so slow that they reach the disk first."""
        server = self.enterContext(closing(Server()))
        self.client = self.enterContext(qserver.Client(server.url))
        app = Celery(broker=server.url, set_as_current=False)
        worker = self.start("--prefetch-multiplier=20", QSERVER_URL=server.url)
        app.send_task(tasks.perform.name, ["first"], queue=self.queue)
        self.wait_counts()

        finishing, running = f"wait {self.dir}/crashed", f"wait {self.dir}/done"
        bodies = finishing, "runs in the outage", running, f"wait {self.dir}/./done", "prefetched"
        eta = datetime.now(UTC).replace(tzinfo=None) + timedelta(seconds=2)  # without a time zone, it waits in the worker
        with qserver.celery.bulk():
            app.send_task(tasks.perform.name, ["eta"], queue=self.queue, eta=eta.isoformat())
            for body in bodies:
                app.send_task(tasks.perform.name, [body], queue=self.queue)
        self.eventually(lambda: (self.runs(finishing), self.client.counts(self.queue).ready), (1, 0))

        server.process.kill()
        (self.dir / "crashed").touch()
        self.eventually(lambda: self.runs(running), 1)
        server.restart()
        self.eventually(lambda: self.client.counts(self.queue).ready, 0)
        (self.dir / "done").touch()
        self.wait_counts()

        worker.terminate()
        self.assertEqual(worker.wait(120), 0)
        self.assertEqual([self.runs(body) for body in ("eta", *bodies)], [1] * 6)

    def test_no_exception_ends_the_worker(self):
        self.api("settings", "PATCH", {"max_deliveries": 2, "backoff": "fixed:10ms"})
        causes = ["memory", "login"] + ([] if self.pool == "prefork" else ["shutdown", "interrupt"])  # those only end a child
        for cause in causes:
            self.send(tasks.fatal, cause, link_error=tasks.errback.s())
        worker = self.start()
        self.eventually(lambda: worker.poll() is not None or self.client.counts(self.queue).dead == len(causes), True)
        self.assertEqual((worker.poll(), self.runs("memory"), self.log.read_text().count("MemoryError")), (None, 1, 1))
        worker.terminate()
        self.assertEqual(worker.wait(120), 0)

    def test_own_strategy_runs_each_task_once(self):
        blocked = f"wait {self.dir}/done"
        for body in "first", "second", blocked, "fourth", "unpaired":
            self.send(tasks.paired, body)
        worker = self.start()
        self.eventually(lambda: self.runs(blocked) + self.client.counts(self.queue).dead, 1)
        worker.terminate()
        self.eventually((self.dir / "log.stopping").exists, True)
        (self.dir / "done").touch()
        self.assertEqual(worker.wait(120), 0)
        self.assertEqual((self.client.counts(self.queue), self.runs()), ((1, 0, 0, 0), 4))

    @only("prefork", reason="the pool has no children")
    def test_own_strategy_that_loses_a_child(self):
        for body in "kill", "innocent", "third", "fourth":
            self.send(tasks.paired, body)
        self.start()
        self.assert_dead("WorkerLost: .* Strategy", "WorkerLost: .* Strategy")

    @only("prefork", reason="the pool makes no difference")
    def test_suspect_occupies_one_slot(self):
        blocked = f"wait {self.dir}/done"
        for _ in range(8):
            self.send(tasks.perform, blocked)
        worker = self.start()
        self.wait_counts(reserved=8)
        self.eventually(self.runs, 2)
        worker.kill()
        self.wait_counts(ready=8)
        for _ in range(20):
            self.send(tasks.perform, "behind")
        self.start()
        self.wait_counts(ready=7, reserved=1)
        self.assertEqual(self.runs("behind"), 20)
        (self.dir / "done").touch()
        self.wait_counts()

    @only("solo", reason="no other pool blocks the event loop")
    def test_finished_tasks_are_acked_behind_a_long_one(self):
        blocked = f"wait {self.dir}/done"
        for body in "first", "second", "third", blocked:
            self.send(tasks.perform, body)
        self.start(TEST_ACK_LIKE_5_7="true")
        self.eventually(lambda: self.runs(blocked), 1)
        self.wait_counts(reserved=1)

    @only("threads", reason="the pool makes no difference")
    def test_disabled_prefetch(self):
        blocked = f"wait {self.dir}/done"
        for _ in range(8):
            self.send(tasks.perform, blocked)
        self.start(TEST_DISABLE_PREFETCH="true")
        self.eventually(self.runs, 2)
        self.assertEqual(self.client.counts(self.queue), (6, 2, 0, 0))

    @only("prefork", "gevent", reason="the pool cannot stop a task")
    def test_time_limit_and_cold_shutdown(self):
        self.send(tasks.hangs, time_limit=0.1)
        worker = self.start()
        self.assert_dead("TimeLimitExceeded")
        for _ in range(5):
            self.send(tasks.hangs)
        self.eventually(self.runs, 1 + self.slots)
        self.wait_counts(reserved=5, dead=1)
        worker.send_signal(signal.SIGQUIT)
        worker.wait(120)
        self.wait_counts(ready=5, dead=1)

    @only("gevent", reason="the signal handler does not run in a task's greenlet")
    def test_cold_shutdown_signal_interrupts_a_task(self):
        for task in tasks.quits, tasks.quits_while_starting, tasks.quits_in_a_thread, tasks.quits_without_yielding:
            with self.subTest(task.name):
                self.queue = task.name + self.dir.name
                self.api("settings", "PATCH", {"max_deliveries": 1})
                self.log.write_text("")
                self.send(task)
                self.start().wait(120)
                self.wait_counts(ready=1)
                self.assertEqual(self.runs(), 1)

    @only("gevent", reason="the signal handler does not run in a task's greenlet")
    def test_slow_shutdown_receiver_in_a_task(self):
        self.send(tasks.terminates)
        self.assertEqual(self.start().wait(120), 0)
        self.wait_counts()
        self.assertEqual(self.runs(), 1)

    @only("gevent", reason="the signal handler has no greenlet of its own")
    def test_shutdown_with_a_closed_output(self):
        self.send(tasks.perform, "first")
        worker = self.start(stdout=subprocess.PIPE)
        self.eventually(self.runs, 1)
        self.wait_counts()
        worker.stdout.close()
        worker.terminate()
        self.assertEqual(worker.wait(120) > 0, celery.VERSION[:2] < (5, 7))  # later versions ignore the error

    @only("prefork", reason="the pool has no children")
    def test_shutdown_while_a_result_is_read(self):
        for fate, left in (signal.SIGCONT, 0), (signal.SIGKILL, 1):
            self.send(split_result.split, int(fate))
            self.assertEqual(self.start("-I", "split_result").wait(120), 0)
            self.eventually(lambda: sum(self.client.counts(self.queue)), left)

    @only("prefork", reason="the pool has no children")
    def test_shutdown_while_a_large_task_is_sent_to_a_child(self):
        for fate in signal.SIGCONT, signal.SIGKILL:
            self.setUp()
            self.shut_down_during_write(fate)

    def shut_down_during_write(self, fate):
        self.send(tasks.perform, "")
        worker = self.start(TEST_OPTIONS='{"lease": 3600}')  # postpones the check for stopped children
        self.wait_counts()
        (self.dir / "log.received").unlink()
        children = Path(f"/proc/{worker.pid}/task/{worker.pid}/children").read_text().split()
        children = [int(pid) for pid in children if "celery" in Path(f"/proc/{pid}/cmdline").read_text()]
        for pid in children:
            os.kill(pid, signal.SIGSTOP)
        self.send(tasks.perform, "x" * 4_000_000)
        self.eventually((self.dir / "log.received").exists, True)
        time.sleep(1)  # lets the write begin; the assertions hold either way
        worker.terminate()
        self.eventually((self.dir / "log.stopping").exists, True)
        for pid in children:
            os.kill(pid, fate)
        self.assertEqual(worker.wait(120), 0)
        self.assertEqual(self.client.counts(self.queue), (2 - self.runs(), 0, 0, 0))

    def test_shutdown_amid_short_tasks_repeats_none(self):
        self.send(tasks.perform, "short")
        job = self.client.reserve(self.queue)
        self.client.ack(job)
        self.client.enqueue_many([qserver.Message(self.queue, job.body)] * 2000)
        worker = self.start()
        self.eventually(lambda: self.runs() > 100, True)
        worker.terminate()
        self.assertEqual(worker.wait(120), 0)
        self.assertEqual(self.client.counts(self.queue), (2000 - self.runs(), 0, 0, 0))


class Prefork(Pool, Case):
    pool = "prefork"


class Solo(Pool, Case):
    pool = "solo"


class Threads(Pool, Case):
    pool = "threads"


class Gevent(Pool, Case):
    pool = "gevent"
