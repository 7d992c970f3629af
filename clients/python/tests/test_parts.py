"""Workers whose helper, threads or connections fail, and Celery versions that lack a part."""
import signal
import subprocess
import sys
import threading
from contextlib import closing
from unittest import mock

import qserver.celery
from celery import Celery
from qserver._commands import ack
from qserver._consumer import Consumer
from qserver._keeper import _PROGRAM
from qserver._pool import Pool
from qserver.celery._backlog import apply_batch, watch_batches
from qserver.celery._directory import Directory
from qserver.celery._order import QueueOrder
from qserver.celery._prefetch import Prefetcher
from qserver.celery._revocations import Revocations
from qserver.records import Reserved

from .network import Proxy
from .server import Server, binary, environment
from .support import Case


class WithUsers(Case):
    def setUp(self):
        super().setUp()
        tokens = {user: self.passwd(user, "-token") for user in ("worker", "caller")}
        self.server = self.enterContext(closing(Server("-auth-file", self.dir / "users")))
        self.urls = {user: f"qserver://{user}:{token}@{self.server.address}" for user, token in tokens.items()}
        self.queue, self.client = "celery", self.enterContext(qserver.Client(self.urls["caller"]))

    def passwd(self, user, *flags):
        return subprocess.check_output([binary(), "passwd", *flags, self.dir / "users", user], text=True, env=environment()).strip()

    def change_worker(self, *flags):
        self.passwd("worker", *flags)
        self.server.process.send_signal(signal.SIGHUP)
        self.server.logged("auth file reloaded")


class ChangedUser(WithUsers):
    def assert_ends_the_worker(self, error, handler):
        self.client.enqueue(self.queue, "")
        worker = qserver.Worker(handler, [self.queue, "other"], url=self.urls["worker"], backoff=3600)
        limit = threading.Timer(120, worker.stop)
        limit.start()
        self.addCleanup(limit.cancel)
        self.assertRaises(error, worker.run)

    def test_lost_permission(self):
        self.assert_ends_the_worker(qserver.PermissionDenied, lambda _: self.change_worker("-rights", "all=celery"))

    def test_job_cannot_log_in(self):
        def enqueue(_):
            self.change_worker("-token")
            qserver.Client(self.urls["worker"]).enqueue("next", "")

        self.assert_ends_the_worker(qserver.AuthenticationFailed, enqueue)

    def test_lost_permission_for_revocations(self):
        pool = self.enterContext(closing(Pool(qserver.URL.parse(self.urls["worker"]))))
        revocations, job = Revocations(Directory(pool, "celery.pidbox"), 0), Reserved(self.queue, b"", 1, 1, 1, "", "")
        [job.probed] = pool.once([revocations.probe()])
        revocations.mark([job], pool)
        self.change_worker("-rights", "all=celery")
        [job.probed] = pool.once([revocations.probe()])
        self.assertRaises(qserver.PermissionDenied, revocations.mark, [job], pool)


class ChangedPassword(WithUsers):
    """The server keeps a Celery worker's connections open, but refuses new ones."""

    def setUp(self):
        super().setUp()
        self.app = self.enterContext(Celery(broker=self.urls["caller"], set_as_current=False))
        self.app.control.revoke("revoked")
        flags = "-P", "threads", "-f", self.dir / "output"
        self.worker = self.spawn("-m", "celery", "-q", "-A", "tasks", "worker", *flags, QSERVER_URL=self.urls["worker"])
        self.client.enqueue(self.queue, "not a task, so no revocation is looked up")
        self.wait_counts(dead=1)
        self.change_worker("-token")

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

    def test_only_an_outcome_that_a_limit_awaits_ends_the_wait_for_a_batch(self):
        endless = "import qserver._keeper_process as keeper; keeper._BATCH_TIME = 3600; main()"
        self.enterContext(mock.patch("qserver._keeper._PROGRAM", _PROGRAM.replace("main()", endless)))
        consumer = self.enterContext(closing(Consumer(self.client.url, self.queue, 3600, None, True, print)))
        self.addCleanup(consumer._keeper._bell.close)

        def run(**options):
            self.client.enqueue(self.queue, "", **options)
            [job] = consumer.reserve([(self.queue,)], wait=60)
            consumer.settle(job, ack(job))

        run()
        run()
        self.assertEqual(self.client.counts(self.queue).reserved, 2)
        run(group="g", group_limit="ordered")
        self.wait_counts()

        self.api("settings", "PATCH", {"max_reserved": 1})
        run()
        self.wait_counts()

    def test_limited_celery_worker_does_not_wait_for_a_larger_batch(self):
        self.enterContext(mock.patch("qserver.celery._prefetch._LINGER", 3600))
        for group in "abcc":
            self.client.enqueue(self.queue, group, group=group, group_limit=1)
        consumer = Consumer(self.client.url, self.queue, 30, None, True, print)
        prefetcher = self.enterContext(closing(Prefetcher(consumer, QueueOrder("priority"), lambda: None, print, None)))
        prefetcher.configure([self.queue], 8)  # a full batch needs space for 6
        self.eventually(lambda: len(prefetcher.arrived), 3)
        self.client.enqueue(self.queue, "d", group="d", group_limit=1)
        self.eventually(lambda: len(prefetcher.arrived), 4)

    def test_keeper_does_not_stay_on_a_slave(self):
        master = self.enterContext(closing(Server()))
        host, port = master.admin.split(":")
        slave = self.enterContext(closing(Server("-sid", "2", "-mhost", host, "-mport", port)))
        proxy = self.enterContext(Proxy(master))
        with closing(Consumer(qserver.URL.parse(f"{slave.url},{proxy.address}"), self.queue, 30, None, False, print)) as consumer:
            self.assertTrue(consumer._keeper.ready(120))
            self.assertGreater(proxy.accepted, 0)

    def test_lost_lease_releases_only_its_part_of_a_split_batch(self):
        def pool(target, args, kwargs, accept_callback, callback):
            accept_callback()
            target(*args)

        class Batches:
            __module__ = "celery_batches"

            def flush(self, requests):
                apply_batch(pool, ran.extend, (requests,), {})

        class Splitting(Batches):
            def flush(self, requests):
                for request in requests:
                    super().flush([request])

        ran = []
        requests = [mock.Mock(app=None, **{"message.channel.must_not_start.return_value": x}) for x in (True, False)]
        watch_batches(task := Splitting())
        task.flush(requests)
        self.assertEqual([request.message.channel.requeue.call_count for request in requests], [1, 0])
        self.assertEqual(ran, requests[1:])

    def test_refused_revocation_check_raises(self):
        pool, job = mock.Mock(Pool, url=self.client.url), Reserved(self.queue, b"", 1, 1, 1, "", "")
        for job.probed in qserver.AuthenticationFailed("no"), qserver.Refused("out of memory"):
            pool.once.return_value = [job.probed]
            self.assertRaises(qserver.Refused, Revocations(Directory(pool, "celery.pidbox"), 0).mark, [job], pool)
