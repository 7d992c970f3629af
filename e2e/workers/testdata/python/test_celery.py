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
from kombu.common import Broadcast
from kombu.exceptions import OperationalError
from qserver.celery._tasks import adapt_task

import split_result
import tasks
from support import Case

POOL = os.environ["TEST_POOL"]


class Producer(Case):
    def test_unsupported(self):
        rpc = Celery(broker=os.environ["QSERVER_URL"], backend="rpc://", set_as_current=False)
        connection = self.enterContext(tasks.app.connection())
        events = tasks.app.events.Receiver(connection, handlers={})
        for call in lambda: events.capture(timeout=1), lambda: Broadcast("all")(connection).declare(), lambda: rpc.send_task("task"):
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

    def test_groups_and_keys(self):
        def send(body, **options):
            tasks.perform.apply_async([body], queue=self.queue, **options)

        send("replaced", qserver_key="k")
        with qserver.celery.bulk():
            send("kept", qserver_key="k", qserver_group=42, qserver_group_limit=2)
            send("dropped", qserver_key="k", qserver_unique=True)
        self.assertRaisesRegex(ValueError, "ordered", send, "", qserver_group="g", qserver_group_limit="ordered")
        self.assertRaisesRegex(ValueError, "unknown task options", send, "", qserver_limit=1)
        self.wait_counts(ready=1)
        job = self.client.reserve(self.queue)
        self.assertEqual((job.group, job.key, json.loads(job.body)["headers"]["argsrepr"]), ("42", "k", "['kept']"))
        self.app(task_routes={"task": {"queue": self.queue, "qserver_group": "routed"}}).send_task("task")
        self.assertEqual(self.client.reserve(self.queue).group, "routed")

    def test_options_on_a_task_are_reported(self):
        @self.app().task(name="limited", qserver_group_limit=1, lazy=False, shared=False)
        def task():
            pass

        with self.assertLogs("qserver") as logs:
            adapt_task(task, standard_pool=True)
        self.assertIn("ignores qserver_group_limit on the task limited", logs.output[0])

    def test_group_does_not_stick_to_reused_headers(self):
        headers = {"source": "shop"}
        with tasks.app.connection() as connection:
            for options in {"qserver_group": "g"}, {}:
                connection.Producer().publish("body", routing_key=self.queue, headers=headers, **options)
        self.assertEqual(sorted(self.client.reserve(self.queue).group for _ in range(2)), ["", "g"])

    def test_transport_options(self):
        def send(**options):
            app = Celery(broker=os.environ["QSERVER_URL"], broker_transport_options=options, set_as_current=False)
            app.send_task("task", queue=self.queue, retry_policy={"max_retries": 1, "retry_errors": (OSError,)})

        self.assertRaisesRegex(ValueError, "leese", send, leese=5)
        send(visibility_timeout=3600, max_retries=3, master_name="main")
        self.wait_counts(ready=1)

    def app(self, **settings):
        app = Celery(broker=os.environ["QSERVER_URL"], set_as_current=False)
        app.conf.update(settings)
        return app

    def test_global_keyprefix(self):
        queues = [Queue("jobs", Exchange("jobs"), "jobs")]
        ours, other = (
            self.app(broker_transport_options={"global_keyprefix": self.queue + prefix}, task_queues=queues) for prefix in (":", "-other:")
        )
        other.amqp.queues.add(Queue("audit", Exchange("jobs"), "jobs"))
        for _ in range(3):
            ours.send_task("task", exchange="jobs", routing_key="jobs")
        self.assertEqual([self.client.counts(self.queue + name).ready for name in (":jobs", ":audit")], [3, 0])
        with other.connection() as connection, connection.SimpleQueue("jobs") as jobs:
            self.assertEqual((jobs.qsize(), jobs.queue.get(), jobs.clear()), (0, None, 0))
        with ours.connection() as connection, connection.SimpleQueue("jobs") as jobs:
            self.assertEqual(jobs.qsize(), 3)
            jobs.get_nowait().ack()
            self.eventually(lambda: self.client.counts(self.queue + ":jobs"), (2, 0, 0, 0))
            self.assertEqual(jobs.clear(), 2)
        with self.assertRaisesRegex(ValueError, "global_keyprefix"):
            self.app(broker_transport_options={"global_keyprefix": "shop/"}).send_task("task", queue=self.queue)

    def test_no_setting_for_safety_is_ignored_silently(self):
        with self.assertLogs("qserver") as logs:
            self.app(broker_transport_options={"ack_emulation": False, "socket_timeout": 1, "sep": ":"}).send_task("task", queue=self.queue)
        self.assertRegex("".join(logs.output), "ignores the transport option ack_emulation.*option socket_timeout")
        self.assertEqual(len(logs.output), 2)
        self.assertRaisesRegex(ValueError, "broker_vhost", self.app(broker_vhost="staging").send_task, "task", queue=self.queue)
        files = {"ssl_ca_certs": "ca.pem", "certfile": "cert.pem", "ssl_keyfile": "key.pem"}
        app = self.app(broker_use_ssl=files, broker_user="ann", broker_password="secret")
        url = app.connection(os.environ["QSERVER_URL"].replace("qserver:", "qservers:")).transport.qserver.url
        self.assertEqual(url[1:7], ("ann", "secret", True, "ca.pem", "cert.pem", "key.pem"))

    def test_priority_steps(self):
        app = self.app(broker_transport_options={"priority_steps": [0, 5]})
        for priority in 7, 5, 4, 0:
            app.send_task("task", queue=self.queue, priority=priority)
        self.assertEqual([json.loads(self.client.reserve(self.queue).body)["properties"]["priority"] for _ in range(4)], [4, 0, 7, 5])

    def consume(self, queues, count, **options):
        """Returns the queues of the first messages that a consumer gets."""
        got = []
        with self.app(broker_transport_options=options).connection() as connection:
            with connection.Consumer([Queue(queue) for queue in queues], on_message=got.append, prefetch_count=count):
                while len(got) < count:
                    connection.drain_events(timeout=100)
        return [message.delivery_info["routing_key"] for message in got]

    def test_queue_order_strategy(self):
        for strategy, want in ("round_robin", "bacbacbacbac"), ("priority", "bbbbaaaacccc"), ("sorted", "aaaabbbbcccc"):
            with self.subTest(strategy):
                prefix = self.queue + strategy
                for name in "abc" * 4:
                    tasks.app.send_task("task", queue=prefix + name)
                queues = self.consume([prefix + name for name in "bxyac"], 12, queue_order_strategy=strategy)
                self.assertEqual("".join(queue[-1] for queue in queues), want)
        self.assertRaisesRegex(ValueError, "invalid queue_order_strategy", self.consume, [self.queue], 1, queue_order_strategy="random")

    def test_many_long_queue_names(self):
        queues = [f"{self.queue}{i}".ljust(250, "x") for i in range(300)]
        tasks.app.send_task("task", queue=queues[299])
        tasks.app.send_task("task", queue=queues[100], countdown=0.5)
        self.assertCountEqual(self.consume(queues, 2), [queues[299], queues[100]])

    def test_recover(self):
        tasks.app.send_task("task", queue=self.queue)
        with tasks.app.connection() as connection:
            connection.default_channel.basic_get(self.queue)
            connection.default_channel.basic_recover(requeue=True)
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


class Denied(Case):
    def test_purge(self):
        purge = subprocess.run([sys.executable, "-m", "celery", "-A", "tasks", "purge", "-f"], capture_output=True, text=True)
        self.assertEqual(purge.returncode, 1)
        self.assertRegex(purge.stderr, "^Error: cannot purge celery: a purge requires -allow-flush-all.*\n$")
        self.assertRaises(qserver.PermissionDenied, tasks.app.control.purge)

    def test_worker_exits_if_it_cannot_be_adapted(self):
        code = "import tasks, qserver.celery._worker as w; w.mix_in = None; tasks.app.worker_main(['worker', '-P', 'solo'])"
        worker = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, timeout=150)
        self.assertEqual(worker.returncode, 1)
        self.assertIn("qserver: cannot set up the worker: TypeError", worker.stderr)


class Pool(Case):
    def start(self, *flags, **options):
        self.slots = 1 if POOL == "solo" else 2
        flags = "-P", POOL, "-c", str(self.slots), "-Q", self.queue, *flags
        return self.spawn("-m", "celery", "-q", "-A", "tasks", "worker", *flags, **options)

    def send(self, task, *args, **options):
        task.apply_async(args, queue=self.queue, **options)

    @unittest.skipUnless(POOL in ("prefork", "threads"), "one pool of each kind is enough")
    def test_retry_keeps_the_group_but_not_the_key(self):
        self.send(tasks.superseded, self.queue, qserver_group="g", qserver_group_limit=2, qserver_key="k")
        worker = self.start()
        self.wait_counts(delayed=2)
        worker.terminate()
        worker.wait(120)
        self.assertTrue(self.client.cancel(self.queue, "k"))
        self.api("actions", "POST", {"do": "redrive", "state": "delayed"})
        job = self.client.reserve(self.queue, wait=50)
        self.assertEqual((job.group, job.key, json.loads(job.body)["headers"]["qserver_group_limit"]), ("g", "", "2"))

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

    @unittest.skipUnless(POOL in ("prefork", "threads"), "one pool of each kind is enough")
    def test_expected_and_retried_failures(self):
        self.send(tasks.expected, "expected")
        for cause in "exc", "context", "expected", "none":
            self.send(tasks.retried_once, cause)
        self.start()
        self.eventually(self.runs, 9)
        self.wait_counts()
        failures = self.api("failures")["failures"]
        self.assertCountEqual([failure["last_error"].split("\n")[0] for failure in failures], ["ValueError: busy", "OSError: no route"])

    @unittest.skipUnless(POOL in ("prefork", "threads"), "one pool of each kind is enough")
    def test_last_attempt_calls_the_errback(self):
        self.api("settings", "PATCH", {"max_deliveries": 2, "backoff": "fixed:10ms"})
        want = ["errback tasks.rejects MaxRetriesExceededError"]
        self.send(tasks.rejects, link_error=tasks.errback.s())
        if POOL == "prefork":
            want += ["errback tasks.kills WorkerLostError"] + ["start kills"] * 2
            self.send(tasks.kills, link_error=tasks.errback.s())
        self.start()
        self.wait_counts(dead=2 if POOL == "prefork" else 1)
        self.eventually(lambda: sorted(self.log.read_text().splitlines()), sorted(want))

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

    @unittest.skipUnless(POOL == "prefork", "the pool has no children")
    def test_own_strategy_that_loses_a_child(self):
        for body in "kill", "innocent", "third", "fourth":
            self.send(tasks.paired, body)
        self.start()
        self.assert_dead("WorkerLost: .* Strategy", "WorkerLost: .* Strategy")

    @unittest.skipUnless(POOL == "prefork", "the pool makes no difference")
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

    @unittest.skipUnless(POOL == "threads", "the pool makes no difference")
    def test_disabled_prefetch(self):
        blocked = f"wait {self.dir}/done"
        for _ in range(8):
            self.send(tasks.perform, blocked)
        self.start(TEST_DISABLE_PREFETCH="true")
        self.eventually(self.runs, 2)
        self.assertEqual(self.client.counts(self.queue), (6, 2, 0, 0))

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
    def test_shutdown_while_a_result_is_read(self):
        for fate, left in (signal.SIGCONT, 0), (signal.SIGKILL, 1):
            self.send(split_result.split, int(fate))
            self.assertEqual(self.start("-I", "split_result").wait(120), 0)
            self.eventually(lambda: sum(self.client.counts(self.queue)), left)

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
