"""A result backend that fails, in an application that names the transport only in its broker URL."""
import os
import signal
import subprocess
import sys
from unittest import mock

from celery import Celery
from celery.app.task import Context
from celery.backends.redis import RedisBackend
from kombu import Exchange, Queue
from kombu.transport.virtual.base import queue_declare_ok_t
from qserver import Client, PermissionDenied
from qserver.celery._backend import wait_for_redis

from .server import Server, binary, environment
from .support import SERVER, Case

BROKER = f"qserver.celery:Transport+{SERVER.url}"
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

    def test_cold_shutdown_ends_the_wait(self) -> None:
        Celery(broker=BROKER, set_as_current=False).send_task("untracked", ["the task runs"], queue=self.queue)
        flags = "-P", "threads", "-Q", self.queue, "--logfile", self.log
        redis = f"redis+socket://{self.dir}/down"
        worker = self.spawn(*CELERY, "worker", *flags, CELERY_BROKER_URL=BROKER, CELERY_RESULT_BACKEND=redis)
        self.eventually(lambda: "waiting for the result backend" in self.log.read_text(), True)

        worker.send_signal(signal.SIGQUIT)
        self.eventually(lambda: worker.poll() is not None, True)
        self.wait_counts(ready=1)

    def test_own_setting_is_kept(self) -> None:
        for namespace, settings, wanted in (
            (None, {}, True),
            (None, {"result_backend_always_retry": False}, False),
            ("CELERY", {"CELERY_BROKER_URL": BROKER}, True),
            ("CELERY", {"CELERY_RESULT_BACKEND_ALWAYS_RETRY": False}, False),
        ):
            with self.subTest(settings):
                app = Celery(backend=f"redis+socket://{self.dir}/unused", set_as_current=False)
                app.config_from_object(settings, namespace=namespace)
                wait_for_redis(app, bool)
                self.assertEqual((app.backend.always_retry, app._get_backend().always_retry), (wanted, wanted))

    def test_own_default_is_kept(self) -> None:
        app = Celery(backend=f"redis+socket://{self.dir}/unused", set_as_current=False)
        app.add_defaults({"result_backend_always_retry": False})
        wait_for_redis(app, bool)
        self.assertFalse(app.backend.always_retry)

    def test_chord_waits_with_own_setting(self) -> None:
        calls = mock.Mock()
        backend = type("Recorder", (RedisBackend,), {"get_task_meta": calls.read, "on_chord_part_return": calls.update})
        app = Celery(set_as_current=False)
        app.conf.result_backend_always_retry = True
        app._backend = backend(app=app, url=f"socket://{self.dir}/unused")

        wait_for_redis(app, bool)
        app.backend.on_chord_part_return(Context(id="member"), "SUCCESS", None)
        self.assertEqual([name for name, _, _ in calls.mock_calls], ["read", "update"])


class WithoutImport(Case):
    def python(self, *args: str) -> subprocess.CompletedProcess[str]:
        variables = {**os.environ, "CELERY_BROKER_URL": BROKER}
        return subprocess.run([sys.executable, *args], env=variables, capture_output=True, text=True, timeout=120)

    def test_first_call(self) -> None:
        for call in f"send_task('task', queue='{self.queue}')", "control.revoke('other')":
            result = self.python("-c", f"import plain; plain.app.{call}")
            self.assertEqual(result.returncode, 0, f"{call}: {result.stderr}")
        self.wait_counts(ready=1)

    def test_gevent_asks_for_the_import(self) -> None:
        Celery(broker=BROKER, set_as_current=False).send_task("untracked", ["the task runs"], queue=self.queue)
        flags = "-P", "gevent", "-Q", self.queue, "--logfile", self.log
        worker = self.spawn(*CELERY, "worker", *flags, CELERY_BROKER_URL=BROKER)

        self.eventually(lambda: worker.poll() is not None or "the task runs" in self.log.read_text(), True)
        self.assertIsNone(worker.poll(), "the worker exited")
        self.assertIn("--include qserver.celery", self.log.read_text())

    def test_several_urls_and_an_exchange(self) -> None:
        app = Celery(broker=f"{BROKER};{BROKER}", set_as_current=False)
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
