"""A result backend that fails, in an application that names the transport only in its settings."""
import json
import os
import re
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from unittest import mock, skipUnless

import kombu
import redis
from celery import Celery
from kombu import Exchange, Queue
from kombu.transport.virtual.base import queue_declare_ok_t
from qserver import Client, Job, PermissionDenied, _commands
from qserver.celery import _outage, bulk

from .network import Proxy
from .server import Server, binary, environment
from .support import SERVER, Case

BROKER = SERVER.url
PREFIX = "qserver.celery:Transport+" if kombu.VERSION[:2] < (5, 7) else ""  # later versions refuse it
CELERY = "-m", "celery", "-A", "plain"


class Backend(Case):
    def outage(self, *flags: str) -> None:
        self.api("settings", "PATCH", {"max_deliveries": 100000, "backoff": "fixed:200ms"})
        down = self.dir / "log.down"
        down.touch()
        app = Celery(broker=BROKER, set_as_current=False)
        app.send_task("untracked", ["expired runs"], task_id="expired", queue=self.queue, expires=0.001)
        for name in "retried", "tracked", "unknown", "untracked":
            app.send_task(name, [f"{name} runs"], task_id=name, queue=self.queue)

        worker = self.spawn(*CELERY, "worker", "-c1", "-Q", self.queue, *flags, CELERY_BROKER_URL=BROKER)
        self.eventually(lambda: worker.poll() is not None or self.client.counts(self.queue).dead >= 2, True)
        self.assertIsNone(worker.poll(), "the worker exited during the outage")

        down.unlink()
        self.assert_dead("NotRegistered", "ConnectionError: the database is down")
        events = [event for event in self.log.read_text().splitlines() if event != "untracked FAILURE"]  # it may be late
        wanted = ["untracked runs", "expired REVOKED", "tracked STARTED", "tracked runs", "tracked SUCCESS"]
        self.assertCountEqual(events, wanted)
        self.assertEqual(self.client.counts(f"{self.queue}.retries").ready, 1)

        worker.terminate()
        self.assertEqual(worker.wait(), 0)

    def test_outage_with_prefork(self) -> None:
        self.outage()

    def test_outage_with_solo(self) -> None:
        self.outage("-P", "solo")


class OutageCase(Case):
    """The queue allows one delivery, so a task that used an attempt would be a dead letter."""

    broker = BROKER

    def start(self, pool: str, *queues: str, **settings: object) -> subprocess.Popen[bytes]:
        self.output = self.dir / "output"
        self.output.touch()
        listed = ",".join((self.queue, *queues))
        flags = "-P", pool, "-c1", "-Q", listed, "--logfile", self.output, "--loglevel", "info", "--include", "hasty"
        variables = {"CELERY_BROKER_URL": self.broker, "TEST_SETTINGS": json.dumps(settings)}
        return self.spawn(*CELERY, "worker", "-n", f"{self.queue}@test", *flags, **variables)

    def send(self, name: str, *args: object, **options: object) -> None:
        Celery(broker=BROKER, set_as_current=False).send_task(name, args, **{"queue": self.queue} | options)

    @contextmanager
    def outage(self) -> Iterator[None]:
        files = self.dir / "log.down", self.dir / "log.unreadable"
        (self.dir / "log.refused").unlink(missing_ok=True)
        for file in files:
            file.touch()
        yield
        for file in files:
            file.unlink()

    def await_refusal(self) -> None:
        """Waits until the worker has found the backend down."""
        self.eventually((self.dir / "log.refused").exists, True)


class Outage(OutageCase):
    def play(self, pool: str, stop: signal.Signals, *cases: str, **settings: object) -> None:
        """Starts an outage for each of the cases, and one more in which the worker is stopped."""
        worker = self.start(pool, **settings)
        self.eventually((self.dir / "log.ready").exists, True)

        chord = {"chord": {"task": "body"}, "group_id": "group", "ignore_result": True}
        known = {
            "result": ("untracked", ["runs"], {"task_id": "a"}, "reserved", ["runs", "a SUCCESS"]),
            "chord": ("unstored", ["runs"], chord, "reserved", ["runs", "chord updated"]),
            "start": ("tracked", ["runs"], {"task_id": "b"}, "delayed", ["b STARTED", "runs", "b SUCCESS"]),
            "failure": ("dependent", ["failed"], {"ignore_result": True}, "delayed", ["failed written"]),
            "discard": ("dependent", ["dropped", True], {"ignore_result": True}, "delayed", ["dropped written"]),
            "retry": ("persistent", ["it is"], {"ignore_result": True}, "delayed", ["it is written after 0 retries"]),
            "swallowed": ("careless", ["retried"], {"ignore_result": True}, "delayed", ["retried written"]),
        }
        for case in cases:
            name, args, options, state, events = known[case]
            self.log.write_text("")
            with self.outage():
                self.send(name, *args, **options)
                self.await_refusal()
                self.eventually(lambda: getattr(self.client.counts(self.queue), state), 1)
            self.wait_counts()
            self.assertEqual(self.log.read_text().splitlines(), events, case)

        self.log.write_text("")
        with self.outage():
            with bulk():
                for _ in range(3):
                    self.send("untracked", "runs")
            self.eventually(self.log.read_text, "runs\n")  # a probe for the previous outage may be refused earlier
            self.await_refusal()
            self.eventually(lambda: "the result backend does not accept writes" in self.output.read_text(), True)
            worker.send_signal(stop)
            self.eventually(lambda: worker.poll() is not None, True)
        self.wait_counts(ready=3)
        self.assertEqual(self.log.read_text(), "runs\n")

    def test_paused_worker(self) -> None:
        """Its tasks keep their order, it tells the server why it waits, and it obeys remote control."""
        proxy = self.enterContext(Proxy(SERVER))
        self.broker = proxy.url
        self.api("settings", "PATCH", {"group_limit": "ordered"})
        worker = self.start("solo", broker_transport_options={"name": "web-1"})
        self.eventually((self.dir / "log.ready").exists, True)

        hint = f"ms {self.queue} 5 Lsetname Pwaiting=results\r\nweb-1\r\n".encode()
        with self.outage():
            self.send("dependent", "first", qserver_group="g", ignore_result=True)
            self.send("unstored", "second", qserver_group="g", ignore_result=True)
            self.eventually(lambda: any(hint in data for data in proxy.forwarded), True)
        self.wait_counts()
        self.assertEqual(self.log.read_text().splitlines(), ["first written", "second"])

        with self.outage():
            self.send("dependent", "last", ignore_result=True)
            self.await_refusal()
            self.send("untracked", "runs", task_id="expired", expires=0.001)  # its state cannot be stored
            self.eventually(lambda: "[expired] received" in self.output.read_text(), True)
            Celery(broker=BROKER, set_as_current=False).control.shutdown([f"{self.queue}@test"])
            self.eventually(worker.poll, 0)
        self.wait_counts(ready=2)

    def test_bad_tasks_in_an_earlier_queue(self) -> None:
        """They are due again before each pause ends. A task that waits for its ETA stays in the worker meanwhile."""
        later = f"{self.queue}.later"
        self.start("prefork", later, broker_transport_options={"queue_order_strategy": "priority"})
        self.eventually((self.dir / "log.ready").exists, True)
        self.send("unstored", "never", task_id="scheduled", eta="2100-01-01T00:00:00")  # it has no time zone

        with self.outage():
            with bulk():
                for _ in range(2):
                    self.send("dependent", "bad", ignore_result=True)
            self.await_refusal()
            self.send("unstored", "healthy", queue=later, ignore_result=True)
            self.eventually(self.log.read_text, "healthy\n")
        self.assertEqual(self.output.read_text().count("[scheduled] received"), 1)

    def test_prefork(self) -> None:
        cases = "result", "chord", "start", "discard"
        self.play("prefork", signal.SIGTERM, *cases, result_backend_always_retry=True)

    # The other pools differ only in how they wait, give a task back and stop.
    def test_solo(self) -> None:
        self.play("solo", signal.SIGTERM)

    def test_threads(self) -> None:
        self.play("threads", signal.SIGQUIT, "failure", "retry", "swallowed")

    def test_gevent(self) -> None:
        self.play("gevent", signal.SIGTERM, "result")


class GiveBacks(OutageCase):
    def give_back(self, job: Job, count: int, age: int = 0) -> None:
        """Does what another worker did some seconds ago."""
        note = f"waiting for results: OSError: earlier\ngive-back {count} at {int(time.time()) - age}"
        self.client._pool.call(_commands.give_back(job, note, 0.001))

    def errors(self) -> str:
        lists = (self.api(f"messages?state={state}")["messages"] for state in ("ready", "reserved", "delayed"))
        return "".join(message.get("error", "") for messages in lists for message in messages)

    def test_task_that_crashes_the_store(self) -> None:
        self.send("crashing", ignore_result=True)
        self.give_back(self.client.reserve(self.queue), count=4)
        self.start("prefork")
        note = r"^waiting for results: ConnectionError: the database is down\ngive-back 5 at \d+"
        self.eventually(lambda: bool(re.match(note, self.errors())), True)

        for suffix in "down", "unreadable":
            (self.dir / f"log.{suffix}").unlink()
        self.assert_dead("ConnectionError: the database is down")
        self.assertEqual(self.log.read_text(), "crashed\n" * 2)

    def test_new_worker_passes_over_until_the_recovery(self) -> None:
        """A retry has every give-back. The group keeps its order, and the task that expires has time to run."""
        self.api("settings", "PATCH", {"group_limit": "ordered"})
        with self.outage():
            options = {"qserver_group": "g", "ignore_result": True}
            self.send("unstored", "first", task_id="first", expires=300, **options)
            first = self.client.reserve(self.queue)
            self.send("dependent", "retry", retries=1, ignore_result=True)
            retry = self.client.reserve(self.queue)
            self.give_back(first, count=4)
            self.give_back(retry, count=1, age=60)  # it is due to run in spite of the check
            self.send("unstored", "second", **options)
            self.start("threads")
            self.eventually(lambda: "does not accept writes" in self.output.read_text(), True)

            self.send("unstored", "healthy", ignore_result=True)
            self.eventually(lambda: "give-back 2" in self.errors(), True)
            self.assertIn("failed in an outage, and returns without using an attempt", self.output.read_text())
            self.eventually(self.log.read_text, "healthy\n")
            self.assertNotIn("[first] received", self.output.read_text())

        self.wait_counts()
        events = self.log.read_text().splitlines()
        self.assertCountEqual(events, ["healthy", "first", "second", "retry written"])
        self.assertLess(events.index("first"), events.index("second"))

    def test_own_failures_in_an_outage(self) -> None:
        with self.outage():
            for ending in "raised", "expected", "ignored", "retried":
                self.send("declined", ending, ignore_result=True)
            self.send("reported", ignore_result=True)  # its failure handler needs the store
            self.start("threads")
            self.eventually(lambda: self.client.counts(self.queue).dead == 3 or "give-back" in self.errors(), True)
            self.assertEqual(self.errors(), "")
            self.assert_dead("TimeoutError: raised", "TimeoutError: retried", "(?s)ConnectionError.*on_failure")
        runs = ["raised 0", "expected 0", "ignored 0", "retried 0", "retried 1", "reported 0"]
        self.assertCountEqual(self.log.read_text().splitlines(), runs)
        self.assertFalse((self.dir / "log.refused").exists(), "nothing may check the store")

    def test_shutdown_while_an_own_failure_waits_for_the_backend(self) -> None:
        with self.outage():
            self.send("declined and stored", "expected")
            worker = self.start("prefork")
            self.await_refusal()
            worker.terminate()
            self.assertEqual(worker.wait(120), 0)
        self.assertEqual(self.client.counts(self.queue), (0, 0, 0, 1))
        self.assert_dead("Reject: .*ConnectionRefusedError: expected")

    def test_prefetched_task_that_fails_after_the_outage(self) -> None:
        self.start("prefork")
        self.eventually((self.dir / "log.ready").exists, True)
        self.send("slow", ignore_result=True)
        self.send("faulty", task_id="faulty")
        self.eventually(lambda: "[faulty] received" in self.output.read_text(), True)

        with self.outage():
            self.send("untracked", "runs", expires=0.001)  # the main process finds that it cannot store its state
            self.eventually(lambda: "does not accept writes" in self.output.read_text(), True)
        self.eventually(lambda: "accepts writes again" in self.output.read_text(), True)
        time.sleep(0.2)  # a task that starts within _outage._POLL of the recovery counts as having met the outage

        (self.dir / "log.gate").touch()
        self.assert_dead("TimeoutError")
        self.assertEqual(self.log.read_text().count("faulty runs"), 1)

    def test_early_acks(self) -> None:
        """The one that finds the outage is lost, as after any failure."""
        self.start("prefork")
        self.eventually((self.dir / "log.ready").exists, True)
        with self.outage():
            with bulk():
                for name in "abcd":
                    self.send("early", name, task_id=name, ignore_result=True)
                self.send("unstored", "healthy", ignore_result=True)
            self.eventually(lambda: "healthy" in self.log.read_text(), True)
            self.assertEqual(self.log.read_text(), "a started\nhealthy\n")

        self.wait_counts()
        self.eventually(lambda: self.log.read_text().count("written"), 3)
        self.assertEqual(self.log.read_text().count("started"), 4)
        self.assertIn("task a failed in an outage, and cannot return to its queue", self.output.read_text())


class Spawning(Case):
    def start(self, pool: str) -> subprocess.Popen[bytes]:
        """billiard 4.3 has this default on macOS."""
        Celery(broker=BROKER, set_as_current=False).send_task("unstored", ["the task runs"], queue=self.queue)
        code = "import billiard, celery.__main__; billiard.set_start_method('spawn'); celery.__main__.main()"
        flags = "-P", pool, "-c1", "-Q", self.queue, "--logfile", self.log
        return self.spawn("-c", code, "-A", "plain", "worker", *flags, CELERY_BROKER_URL=BROKER)

    def test_prefork_is_refused(self) -> None:
        worker = self.start("prefork")
        self.eventually(lambda: worker.poll() is not None or not self.client.counts(self.queue).ready, True)
        self.assertEqual(worker.poll(), 1)
        self.assertIn('Call billiard.set_start_method("fork", force=True)', self.log.read_text())
        self.wait_counts(ready=1)

    def test_threads_work(self) -> None:
        self.start("threads")
        self.eventually(lambda: "the task runs" in self.log.read_text(), True)


class Stores(Case):
    def outage(self, **settings: object) -> _outage.Outage:
        """Returns the stores of an application with one task, whose Redis is down."""
        app = Celery(backend=f"redis+socket://{self.dir}/down", set_as_current=False)
        app.config_from_object(settings, namespace="CELERY")
        app.task(environment, name="task", shared=False)
        for name in app.tasks.keys() - {"task"}:  # those of other tests
            del app.tasks[name]
        return _outage.Outage(app, bool)

    def test_which_backends_count(self) -> None:
        for settings, wanted in (
            ({}, True),
            ({"CELERY_RESULT_BACKEND_ALWAYS_RETRY": True}, True),
            ({"CELERY_RESULT_BACKEND_ALWAYS_RETRY": False}, False),
            ({"CELERY_BROKER_TRANSPORT_OPTIONS": {"wait_for_stores": False}}, False),
            ({"CELERY_TASK_IGNORE_RESULT": True}, True),
        ):
            with self.subTest(settings):
                self.assertEqual(bool(self.outage(**settings).excuse(None, redis.ConnectionError())), wanted)


class WithoutImport(Case):
    def python(self, *args: str) -> subprocess.CompletedProcess[str]:
        variables = {**os.environ, "CELERY_BROKER_URL": BROKER}
        return subprocess.run([sys.executable, *args], env=variables, capture_output=True, text=True, timeout=120)

    def test_first_call(self) -> None:
        for call in f"send_task('task', queue='{self.queue}')", "control.revoke('other')":
            result = self.python("-c", f"import plain; plain.app.{call}")
            self.assertEqual(result.returncode, 0, f"{call}: {result.stderr}")
        self.wait_counts(ready=1)

    @skipUnless(PREFIX, "only the prefix imports the transport so late")
    def test_gevent_needs_the_import(self) -> None:
        Celery(broker=BROKER, set_as_current=False).send_task("untracked", ["the task runs"], queue=self.queue)
        flags = "-P", "gevent", "-Q", self.queue, "--logfile", self.log

        worker = self.spawn(*CELERY, "worker", *flags, CELERY_BROKER_URL=PREFIX + BROKER)
        self.eventually(lambda: worker.poll() is not None or "the task runs" in self.log.read_text(), True)
        self.assertEqual(worker.poll(), 1)
        self.assertIn("--include qserver.celery", self.log.read_text())
        self.wait_counts(ready=1)

        self.spawn(*CELERY, "worker", *flags, "--include", "qserver.celery", CELERY_BROKER_URL=PREFIX + BROKER)
        self.wait_counts()
        self.assertIn("the task runs", self.log.read_text())

    def test_several_urls_and_an_exchange(self) -> None:
        app = Celery(broker=f"{PREFIX}{BROKER};{PREFIX}{BROKER}", set_as_current=False)
        app.conf.task_queues = [Queue(self.queue, Exchange(self.queue, "topic"), "mail.*")]
        with app.connection_for_write() as connection:
            connection.Producer(exchange=Exchange(self.queue, "topic")).publish("body", routing_key="mail.new")
        self.wait_counts(ready=1)


class Counts(Case):
    def test_declare(self) -> None:
        self.client.enqueue(self.queue, "")
        with Celery(broker=BROKER, set_as_current=False).connection() as connection:
            for passive in False, True:
                declared = Queue(self.queue)(connection).queue_declare(passive=passive)
                self.assertIsInstance(declared, queue_declare_ok_t)
                self.assertEqual(declared, (self.queue, 1, 0), f"passive={passive}")

            on_declared = mock.Mock()
            Queue(self.queue, on_declared=on_declared)(connection).declare()
            on_declared.assert_called_once_with(self.queue, 1, 0)

    def test_producer_does_not_count(self) -> None:
        with mock.patch.object(Client, "counts") as counts:
            Celery(broker=BROKER, set_as_current=False).send_task("task", queue=self.queue)
        counts.assert_not_called()

    def test_without_permission(self) -> None:
        users = self.dir / "users"
        passwd = [binary(), "passwd", "-token", "-rights", "put=other", users, "shop"]
        token = subprocess.check_output(passwd, env=environment(), text=True).strip()
        server = Server("-auth-file", users)
        self.addCleanup(server.close)

        with Celery(broker=f"qserver://shop:{token}@{server.address}", set_as_current=False).connection() as connection:
            queue = Queue(self.queue)(connection)
            self.assertIsNone(queue.queue_declare().message_count)
            self.assertRaises(PermissionDenied, queue.queue_declare, passive=True)
            self.assertRaises(PermissionDenied, connection.SimpleQueue(self.queue).qsize)
            self.assertRaises(PermissionDenied, queue.purge)
