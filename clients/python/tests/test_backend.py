"""A result backend that fails, in an application that names the transport only in its broker URL."""
import os
import subprocess
import sys

from celery import Celery
from kombu import Exchange, Queue
from qserver import PermissionDenied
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
        for name in "tracked", "unknown", "untracked":
            app.send_task(name, [f"{name} runs"], task_id=name, queue=self.queue)

        worker = self.spawn(*CELERY, "worker", "-c1", "-Q", self.queue, *flags, CELERY_BROKER_URL=BROKER)
        self.eventually(lambda: worker.poll() is not None or self.client.counts(self.queue).dead >= 2, True)
        self.assertIsNone(worker.poll(), "the worker exited during the outage")

        down.unlink()
        self.assert_dead("NotRegistered", "ConnectionError: the database is down")
        events = [event for event in self.log.read_text().splitlines() if event != "untracked FAILURE"]  # it may be late
        wanted = ["untracked runs", "expired REVOKED", "tracked STARTED", "tracked runs", "tracked SUCCESS"]
        self.assertCountEqual(events, wanted)

        worker.terminate()
        self.assertEqual(worker.wait(), 0)

    def test_outage_with_prefork(self) -> None:
        self.outage()

    def test_outage_with_solo(self) -> None:
        self.outage("-P", "solo")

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
        result = self.python(*CELERY, "worker", "-P", "gevent", "-Q", self.queue)
        self.assertIn("--include qserver.celery", result.stderr)
        self.assertEqual(result.returncode, 1)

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
                self.assertEqual(tuple(declared), (self.queue, 1, None), f"passive={passive}")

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
