"""Workers whose helper, threads or connections fail, and Celery versions that lack a part."""
import signal
import subprocess
import sys
from contextlib import closing
from unittest import mock

import qserver.celery
from celery import Celery
from qserver._pool import Pool
from qserver.celery._directory import Directory
from qserver.celery._revocations import Revocations
from qserver.records import Reserved

from .server import Server, binary, environment
from .support import Case


class ChangedPassword(Case):
    """The server keeps a Celery worker's connections open, but refuses new ones."""

    def setUp(self):
        super().setUp()
        tokens = {user: self.new_token(user) for user in ("worker", "caller")}
        server = self.enterContext(closing(Server("-auth-file", self.dir / "users")))
        urls = {user: f"qserver://{user}:{token}@{server.address}" for user, token in tokens.items()}
        self.queue, self.client = "celery", self.enterContext(qserver.Client(urls["caller"]))
        self.app = self.enterContext(Celery(broker=urls["caller"], set_as_current=False))
        self.app.control.revoke("revoked")
        flags = "-P", "threads", "-f", self.dir / "output"
        self.worker = self.spawn("-m", "celery", "-q", "-A", "tasks", "worker", *flags, QSERVER_URL=urls["worker"])
        self.client.enqueue(self.queue, "not a task, so no revocation is looked up")
        self.wait_counts(dead=1)
        self.new_token("worker")
        server.process.send_signal(signal.SIGHUP)
        server.logged("auth file reloaded")

    def new_token(self, user):
        return subprocess.check_output([binary(), "passwd", "-token", self.dir / "users", user], text=True, env=environment()).strip()

    def test_revocations_and_replies_need_no_new_login(self):
        for name in "revoked", "kept":
            self.app.send_task("tasks.perform", [name], task_id=name)
        self.wait_counts(dead=1)
        self.assertEqual((self.runs("revoked"), self.runs("kept")), (0, 1))
        self.assertEqual(len(self.app.control.ping(timeout=100)), 1)

    def test_worker_exits_if_it_cannot_send_a_retry(self):
        self.app.send_task("tasks.retried", ["again"])
        self.eventually(lambda: self.worker.poll() is not None or self.runs() > 1, True)
        self.assertEqual((self.worker.poll(), self.runs(), sum(self.client.counts(self.queue)[:3])), (1, 1, 1))
        self.assertIn("the worker is stopping: AuthenticationFailed", (self.dir / "output").read_text())


class Parts(Case):
    def assert_exits(self, sabotage, reason):
        command = sys.executable, "-c", f"{sabotage}; from celery.__main__ import main; main()", "-A", "tasks", "worker", "-P", "solo"
        worker = subprocess.run([*command, "-Q", self.queue], capture_output=True, text=True, timeout=120)
        self.assertGreater(worker.returncode, 0)
        self.assertRegex(worker.stderr, reason)

    def test_missing_celery_internals(self):
        for sabotage, name in (
            ("from kombu.pidbox import Mailbox; del Mailbox._broadcast", "Mailbox._broadcast"),
            ("from kombu.pidbox import Mailbox; Mailbox._broadcast = lambda self, command, novel: 0", "Mailbox._broadcast"),
            ("from celery.worker.request import Request; del Request._announce_revoked", "Request._announce_revoked"),
        ):
            with self.subTest(sabotage):
                self.assert_exits(sabotage, f"does not support Celery 5.* with kombu .*{name}")

    def test_control_thread_crashes(self):
        self.assert_exits("from qserver.celery._listener import _Listener; _Listener._catch_up = None", "the worker is stopping: TypeError")

    def test_no_job_is_taken_without_a_keeper(self):
        self.client.enqueue(self.queue, "")
        with mock.patch("qserver._keeper._PROGRAM", "raise SystemExit(3)"):
            self.assertRaisesRegex(ChildProcessError, "lease keeper .* status 3", qserver.Worker(print, self.queue).run)
        self.assertEqual(self.client.reserve(self.queue).attempt, 1)

    def test_refused_revocation_check_raises(self):
        pool, job = mock.Mock(Pool, url=self.client.url), Reserved(self.queue, b"", 1, 1, 1, "", "")
        for job.probed in qserver.AuthenticationFailed("no"), qserver.Refused("out of memory"):
            pool.once.return_value = [job.probed]
            self.assertRaises(qserver.Refused, Revocations(Directory(pool, "celery.pidbox"), 0).mark, [job], pool)
