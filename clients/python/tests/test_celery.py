import json
import os
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import qserver.celery
from celery import Celery
from kombu import Exchange, Queue
from kombu.common import Broadcast
from kombu.exceptions import OperationalError
from qserver.celery._tasks import adapt_task

from .server import Server
from .support import Case

import tasks


class Producer(Case):
    def test_unsupported(self):
        rpc = Celery(broker=os.environ["QSERVER_URL"], backend="rpc://", set_as_current=False)
        connection = self.enterContext(tasks.app.connection())
        for call in lambda: Broadcast("all")(connection).declare(), lambda: rpc.send_task("task"):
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
            self.app(broker_transport_options={"ack_emulation": False, "client_name": "a", "sep": ":"}).send_task("task", queue=self.queue)
        self.assertRegex("".join(logs.output), "ignores the transport option ack_emulation.*option client_name")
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
        url = self.enterContext(closing(Server())).url
        purge = subprocess.run([sys.executable, "-m", "celery", "-A", "tasks", "-b", url, "purge", "-f"], capture_output=True, text=True)
        self.assertEqual(purge.returncode, 1)
        self.assertRegex(purge.stderr, "^Error: cannot purge celery: a purge requires -allow-flush-all.*\n$")
        self.assertRaises(qserver.PermissionDenied, Celery(broker=url, set_as_current=False).control.purge)

    def test_worker_exits_if_it_cannot_be_adapted(self):
        code = "import tasks, qserver.celery._worker as w; w.mix_in = None; tasks.app.worker_main(['worker', '-P', 'solo'])"
        worker = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, timeout=150)
        self.assertEqual(worker.returncode, 1)
        self.assertIn("qserver: cannot set up the worker: TypeError", worker.stderr)
