"""qserver.testing, as an application's tests use it."""
import asyncio
import os
import signal
import socket
import sqlite3
import subprocess
import sys
import tempfile
import time
import unittest
from contextlib import closing, suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path
from unittest import mock
from urllib.parse import quote

from qserver import Client, GroupedMessage, Job, PermanentError, RetryLater, _test_process
from qserver.testing import Server, StoredJob

from .server import binary


def raising(error):
    def handler(job):
        raise error
    return handler


class Jobs(unittest.TestCase):
    """The tests share a server, and use different queues."""

    @classmethod
    def setUpClass(cls):
        cls.enterClassContext(mock.patch.dict(os.environ))
        cls.server = cls.enterClassContext(Server(prefix="shop."))
        cls.client = cls.enterClassContext(Client())

    def test_job_needs_only_a_queue_and_a_body(self):
        job = Job("mail", b"x")
        self.assertEqual((job.attempt, job.trace, job.group, job.batch, job.is_lost()), (1, "", "", None, False))

    def test_bodies(self):
        queue, large = "é?&#", os.urandom(70_000)
        self.assertEqual((self.server.bodies(queue), self.server.make_due(queue)), ([], 0))

        self.client.enqueue(queue, "later", delay=3600)
        self.client.enqueue(queue, large)
        self.client.enqueue_many([GroupedMessage(queue, "", group=n % 2) for n in range(101)])  # more than a page
        self.assertEqual(self.server.bodies(queue), [b"later", large, *[b""] * 101])
        self.assertEqual(self.server.bodies(queue, "delayed"), [b"later"])
        self.assertEqual(self.server.make_due(queue), 1)
        self.assertEqual(len(self.server.bodies(queue, "ready")), 103)
        self.assertRaisesRegex(ValueError, "invalid state", self.server.bodies, queue, "failed")

    def test_jobs(self):
        at = datetime.now(UTC) + timedelta(days=1)
        self.client.enqueue("listed", "plain")
        self.client.enqueue("listed", "later", group="é 1", key="k", at=at)

        plain, later = self.server.jobs("listed")
        self.assertEqual(plain, StoredJob(b"plain"))
        self.assertEqual((later.body, later.group, later.key), (b"later", "é 1", "k"))
        self.assertAlmostEqual(later.due_at, at, delta=timedelta(minutes=10))

    def test_failure_is_raised_and_retried_when_due(self):
        self.client.enqueue("failing", "a")
        self.assertRaises(KeyError, self.server.drain, raising(KeyError("bug")), "failing")
        self.assertEqual(self.server.drain(self.fail, "failing"), 0)

        jobs = []
        self.server.make_due("failing")
        self.assertEqual(self.server.drain(jobs.append, "failing"), 1)
        self.assertEqual((jobs[0].queue, jobs[0].attempt), ("failing", 2))
        self.assertFalse(any(self.client.counts("failing")))

    def test_outcomes(self):
        self.client.enqueue("outcomes", "a")
        self.assertEqual(self.server.drain(raising(RetryLater(0.001)), "outcomes"), 1)
        time.sleep(0.01)
        self.assertEqual(self.server.make_due("outcomes"), 1)

        def refuse(job):
            raise PermanentError(f"attempt {job.attempt}")

        self.assertRaisesRegex(PermanentError, "attempt 1", self.server.drain, refuse, "outcomes")
        self.assertEqual(self.server.make_due("outcomes"), 0)
        self.assertEqual((self.server.bodies("outcomes"), self.server.bodies("outcomes", "dead")), ([], [b"a"]))

    def test_limit(self):
        self.client.enqueue("endless", "a")
        with self.assertRaisesRegex(RuntimeError, "after 3 jobs"):
            self.server.drain(lambda job: self.client.enqueue("endless", job.body + b"a"), "endless", limit=3)
        self.assertEqual(self.server.bodies("endless"), [b"aaaa"])
        self.assertEqual(self.server.drain(lambda job: None, "endless", limit=1), 1)

    def test_callbacks_run_in_the_same_drain(self):
        def next_stage(job):
            if job.queue == "stages" and len(job.body) < 20:
                batch = self.client.open_batch("stages", job.body + b"a")
                self.client.enqueue("members", "", batch=batch)
                self.client.close_batch(batch)

        self.client.open_batch("stages", "never closed")
        self.client.enqueue("stages", "")
        self.assertEqual(self.server.drain(next_stage, ["stages", "members"]), 41)

    def test_drain_waits_for_a_callback(self):
        """Removing the members takes the server far longer than a request."""
        batch = self.client.open_batch("canceled", "callback")
        self.client.enqueue_many([GroupedMessage("removed", "", batch=batch)] * 3000)
        self.client.cancel_batch(batch)
        self.assertEqual(self.server.drain(lambda job: None, "canceled"), 1)

    def test_async_handlers(self):
        loops = []

        async def work(job):
            await asyncio.sleep(0)
            loops.append(asyncio.get_running_loop())
            if job.body:
                raise KeyError(job.body)

        async def in_loop():
            for body in "", "bug", "", "":
                self.client.enqueue("async", body)
            with self.assertRaises(KeyError):
                await self.server.drain_async(work, "async")
            self.assertEqual(loops[2:], [asyncio.get_running_loop()] * 2)
            self.assertRaisesRegex(RuntimeError, "drain_async", self.server.drain, work, "async")
            self.assertEqual(self.server.drain(lambda job: "a result", "async"), 1)

        for _ in range(2):
            self.client.enqueue("async", "")
            self.assertEqual(self.server.drain(work, "async"), 1)
        self.assertIs(loops[0], loops[1])
        asyncio.run(in_loop())

    def test_reset(self):
        def fill():
            self.client.open_batch("reset", "", name="b")
            return self.client.enqueue("reset", "1", dedup="d") is not None, self.client.add("reset", "2", key="k")

        self.assertEqual(fill(), (True, True))
        subprocess.run([binary(), "set", "shop.reset", "max_items=1"], check=True, capture_output=True)
        addresses = os.environ["QSERVER_URL"], os.environ["QSERVER_ADMIN"]
        process = self.server._process._server
        self.server.reset()
        self.assertIsNone(process.poll(), "a new process is slow")
        self.assertEqual((os.environ["QSERVER_URL"], os.environ["QSERVER_ADMIN"]), addresses)
        self.assertEqual(fill(), (True, True))
        self.assertEqual(self.server.bodies("reset"), [b"1", b"2"])
        self.assertEqual(self.client.purge("reset"), 2)

    def test_relay(self):
        path = Path(self.enterContext(tempfile.TemporaryDirectory()), "test.db")
        db = self.enterContext(closing(sqlite3.connect(path, isolation_level=None)))
        db.execute("""CREATE TABLE qserver_outbox (id integer PRIMARY KEY, dedup DEFAULT 'd', queue DEFAULT 'relayed',
            body, options, error DEFAULT '', created_at DEFAULT CURRENT_TIMESTAMP)""")
        db.execute("INSERT INTO qserver_outbox (body) VALUES ('a')")

        with mock.patch.dict(os.environ, DATABASE_URL=f"sqlite:///{path}", QSERVER_URL=f"{path}.absent"):
            self.assertRaisesRegex(ValueError, "test database", self.server.relay, "")
            self.server.relay(f"sqlite:///{path}")
        self.assertEqual(self.server.bodies("relayed"), [b"a"])

        db.execute("INSERT INTO qserver_outbox (body, options) VALUES ('b', 'not JSON')")
        self.assertRaisesRegex(RuntimeError, "(?s)relay.*options", self.server.relay, f"sqlite:///{path}")

    def test_relay_ignores_the_variables_that_select_a_database(self):
        script = Path(self.enterContext(tempfile.TemporaryDirectory()), "qserver")
        script.write_text('#!/bin/sh\necho "$DATABASE_URL,$PGHOST,$PGPASSWORD" >&2; exit 1')
        script.chmod(0o700)
        self.enterContext(mock.patch.object(self.server._process, "_binary", str(script)))
        self.enterContext(mock.patch.dict(os.environ, DATABASE_URL="real", PGHOST="real", PGPASSWORD="secret"))
        self.assertRaisesRegex(RuntimeError, "given,,secret", self.server.relay, "given")


class Process(unittest.TestCase):
    def setUp(self):
        self.enterContext(mock.patch.dict(os.environ))
        self.dir = Path(self.enterContext(tempfile.TemporaryDirectory()))

    def test_surroundings(self):
        (long := self.dir / ("x" * 120)).mkdir()
        os.environ.update(QSERVER_URL=str(self.dir / "other"), QSERVER_MAX_ITEM_SIZE="1KiB", QSERVER_TOKEN="secret")
        with mock.patch("tempfile.tempdir", str(long)), Server() as first, Client() as client, Server() as second:
            client.enqueue("{mail}", "x" * 2000)
            self.assertEqual((first.bodies("{mail}"), second.bodies("{mail}")), ([b"x" * 2000], []))
            self.assertNotIn("QSERVER_TOKEN", os.environ)

        self.assertFalse(Path(client.url.hosts[0]).parent.exists())
        self.assertRaisesRegex(RuntimeError, "closed", first.reset)

    def test_inherited_server_is_off_limits(self):
        real = self.enterContext(socket.socket(socket.AF_UNIX))
        real.bind(path := str(self.dir / "real"))
        real.listen()
        real.setblocking(False)
        os.environ["QSERVER_URL"] = f"qserver://{quote(path, safe='')}?retry=0&timeout=1"

        with Client(os.environ["QSERVER_URL"]) as early, Server():
            self.assertRaisesRegex(RuntimeError, "create the test server before", early.enqueue, "mail", "")
        self.assertRaises(BlockingIOError, real.accept)

    def test_reset_leaves_a_port_that_was_taken_meanwhile(self):
        with Server() as server:
            server._process._stop()
            host, port = os.environ["QSERVER_ADMIN"].split(":")
            with socket.create_server((host, int(port))):
                server.reset()
                self.assertEqual(server.bodies("mail"), [])

    def test_unusable_binary(self):
        os.environ["QSERVER_BIN"] = str(path := self.dir / "qserver")
        self.assertRaisesRegex(RuntimeError, "cannot find.*go install.*QSERVER_BIN", Server)

        path.touch(0o700)
        path.write_text("#!/bin/sh\necho qserver 1.9.0")
        self.assertRaisesRegex(RuntimeError, r"2\.0 or later.*1\.9\.0.*go install", Server)

        path.write_text('#!/bin/sh\n[ "$1" = -version ] && exec echo qserver 10.0.0\necho no space >&2; exit 3')
        with self.assertRaisesRegex(RuntimeError, "status 3") as caught:
            Server()
        self.assertEqual(caught.exception.__notes__, ["no space\n"])

        path.write_text("#!/bin/sh\nexec sleep 600")
        with mock.patch.multiple(_test_process, _WAIT_LIMIT=0.05, _find_binary=lambda: str(path)):
            self.assertRaisesRegex(TimeoutError, "did not start", Server)

    def test_early_client_and_kill(self):
        """The server outlasts a forked child's exit, but not the test process."""
        script = """if True:
            import os, sys, qserver.testing
            qserver.Client()
            server = qserver.testing.Server()
            if not os.fork():
                sys.exit()
            os.wait()
            print(qserver.Client().url.hosts[0], flush=True)
            input()"""
        os.environ["QSERVER_URL"] = str(self.dir / "other")
        pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
        test = self.enterContext(subprocess.Popen([sys.executable, "-c", script], **pipes, text=True, start_new_session=True))
        path = Path(test.stdout.readline().strip())

        with socket.socket(socket.AF_UNIX) as connection, suppress(ConnectionResetError):
            connection.settimeout(60)
            connection.connect(str(path))
            os.killpg(test.pid, signal.SIGKILL)
            self.assertEqual(connection.recv(1), b"")
        for _ in _test_process.polls("lose its directory"):
            if not path.parent.exists():
                break
        self.assertIn("created before the test server", test.stderr.read())
