import json
import os
import signal
import subprocess
import sys
import time
import unittest
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import qserver.celery
from celery import Celery
from kombu import Exchange, Queue
from kombu.exceptions import OperationalError

import tasks
from support import Case

POOL = os.environ["TEST_POOL"]


class Producer(Case):
    def test_unsupported(self):
        rpc = Celery(broker=os.environ["QSERVER_URL"], backend="rpc://", set_as_current=False)
        for call in lambda: tasks.app.control.revoke("id"), tasks.app.control.ping, lambda: rpc.send_task("task"):
            self.assertRaisesRegex(NotImplementedError, "not supported by qserver", call)

    def test_priority_eta_and_purge(self):
        with qserver.celery.bulk():
            for options in {"priority": 9}, {"priority": 3}, {"countdown": 40 * 86400}:
                tasks.perform.apply_async([""], queue=self.queue, **options)
            self.wait_counts()
        self.wait_counts(ready=2, delayed=1)
        self.assertEqual(json.loads(self.client.reserve(self.queue).body)["properties"]["priority"], 3)
        with tasks.app.connection() as connection:
            self.assertEqual(connection.default_channel.queue_purge(self.queue), 3)

    def test_transport_options(self):
        def send(**options):
            app = Celery(broker=os.environ["QSERVER_URL"], broker_transport_options=options, set_as_current=False)
            app.send_task("task", queue=self.queue, retry_policy={"max_retries": 1, "retry_errors": (OSError,)})

        self.assertRaisesRegex(ValueError, "leese", send, leese=5)
        send(visibility_timeout=3600, max_retries=3, master_name="main")
        self.wait_counts(ready=1)

    def test_headers_precede_the_arguments(self):
        tasks.perform.apply_async([""], queue=self.queue)
        self.assertEqual(next(iter(json.loads(self.client.reserve(self.queue).body))), "headers")

    def test_routing(self):
        tasks.app.amqp.queues.add(Queue(self.queue, Exchange("media", "topic"), "video.*"))
        tasks.perform.apply_async([""], exchange="media", routing_key="video.cut")
        with self.assertRaisesRegex(OperationalError, "no queue"):
            tasks.perform.apply_async([""], exchange="media", routing_key="audio.cut")
        self.wait_counts(ready=1)

    def test_routing_ignores_the_current_app(self):
        def app(url, queue):
            return Celery(broker=url, set_as_current=False, task_queues=[Queue(queue, Exchange(self.queue, "topic"), "#")])

        ours, other = app(os.environ["QSERVER_URL"], self.queue), app("memory://", self.queue + "-other")
        with ThreadPoolExecutor(1) as thread:
            thread.submit(ours.send_task, "task", exchange=self.queue, routing_key="a").result()
            thread.submit(other.set_current)
            thread.submit(ours.send_task, "task", exchange=self.queue, routing_key="a").result()
        self.assertEqual([self.client.counts(queue).ready for queue in (self.queue, self.queue + "-other")], [2, 0])

    def test_failed_bulk_sends_nothing(self):
        with self.assertRaises(KeyError), qserver.celery.bulk():
            with qserver.celery.bulk():
                tasks.perform.apply_async([""], queue=self.queue)
            raise KeyError
        self.assertEqual(self.client.counts(self.queue).ready, 0)

    def test_beat_outlasts_an_outage(self):
        missing = "qserver://" + str(self.dir / "socket").replace("/", "%2F")
        (self.dir / "schedule.py").write_text("beat_schedule = {'tick': {'task': 'task', 'schedule': 0.1}}")
        command = [sys.executable, "-m", "celery", "-A", "tasks", "--config", "schedule", "beat", "-f", self.log, "-s", self.dir / "db"]
        variables = {"QSERVER_URL": missing + "?retry=0", "PYTHONPATH": f"{os.environ['PYTHONPATH']}:{self.dir}"}
        beat = self.enterContext(subprocess.Popen(command, env=os.environ | variables))
        self.addCleanup(beat.kill)
        self.eventually(lambda: self.log.read_text().count("Message Error") > 1 or beat.poll(), True)
        self.assertIsNone(beat.poll())

    def test_failover_urls(self):
        missing = "qserver://" + str(self.dir / "socket").replace("/", "%2F")
        Celery(broker=f"{missing};{os.environ['QSERVER_URL']}", set_as_current=False).send_task("task", queue=self.queue)
        self.wait_counts(ready=1)


class Pool(Case):
    def start(self, stdout=None):
        self.slots = 1 if POOL == "solo" else 2
        return self.spawn("-m", "celery", "-q", "-A", "tasks", "worker", "-P", POOL, "-c", str(self.slots), "-Q", self.queue, stdout=stdout)

    def send(self, task, *args, **options):
        task.apply_async(args, queue=self.queue, **options)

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

    @unittest.skipUnless(POOL in ("prefork", "gevent"), "the pool cannot stop a task")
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

    @unittest.skipUnless(POOL == "gevent", "the signal handler does not run in a task's greenlet")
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

    @unittest.skipUnless(POOL == "gevent", "the signal handler does not run in a task's greenlet")
    def test_slow_shutdown_receiver_in_a_task(self):
        self.send(tasks.terminates)
        self.assertEqual(self.start().wait(120), 0)
        self.wait_counts()
        self.assertEqual(self.runs(), 1)

    @unittest.skipUnless(POOL == "gevent", "the signal handler has no greenlet of its own")
    def test_shutdown_with_a_closed_output(self):
        self.send(tasks.perform, "first")
        worker = self.start(stdout=subprocess.PIPE)
        self.eventually(self.runs, 1)
        self.wait_counts()
        worker.stdout.close()
        worker.terminate()
        self.assertGreater(worker.wait(120), 0)

    @unittest.skipUnless(POOL == "prefork", "the pool has no children")
    def test_shutdown_while_a_large_task_is_sent_to_a_child(self):
        for fate in signal.SIGCONT, signal.SIGKILL:
            self.setUp()
            self.shut_down_during_write(fate)

    def shut_down_during_write(self, fate):
        self.send(tasks.perform, "")
        worker = self.start()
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
