"""What an error tracker finds in the package's frames and objects, and what ps shows of its commands."""
import asyncio
import socket
import threading
from pathlib import Path
from unittest import mock, skipUnless

import qserver
from qserver import cli

from .support import SERVER, WORKER, Case

SECRET = "s3cret"


def variables(error):
    """Returns the local variables of the package's frames, in an exception and its causes."""
    found, traceback = [], error.__traceback__
    while traceback:
        if traceback.tb_frame.f_globals["__name__"].startswith("qserver."):
            found.append(dict(traceback.tb_frame.f_locals))
        traceback = traceback.tb_next
    return found + [variables(cause) for cause in (error.__cause__, error.__context__) if cause]


class Privacy(Case):
    def assert_raises_privately(self, kind, call):
        try:  # assertRaises would clear the frames itself
            call()
        except kind as error:
            self.assertTrue(variables(error), "the traceback lacks the package's frames")
            self.assertNotIn(SECRET, repr(variables(error)))
        else:
            self.fail(f"no {kind.__name__}")

    def test_repr_shows_the_size_of_a_body_or_error(self):
        self.assertEqual(
            repr(qserver.Job("mail", b"s3cret", 7, previous_error="no s3cret")),
            "Job(queue='mail', body=<6 bytes>, id=7, receipt=0, attempt=1, trace='', previous_error=<9 bytes>)",
        )
        for message in qserver.Message("mail", SECRET), qserver.GroupedMessage("mail", SECRET):
            self.assertIn("(queue='mail', body=<6 bytes>, delay=None", repr(message))

    def test_refused_enqueue(self):
        self.api("settings", "PATCH", {"max_items": 1})
        self.client.enqueue(self.queue, "first")
        producer = qserver.AsyncClient()
        self.addCleanup(lambda: asyncio.run(producer.close()))

        for name, args, options in [
            ("enqueue", (self.queue, SECRET), {}),
            ("add", (self.queue, SECRET), {"key": 1}),
            ("enqueue_many", ([qserver.Message(self.queue, SECRET)],), {}),
            ("add_many", ([qserver.GroupedMessage(self.queue, SECRET, key=1)],), {}),
            ("open_batch", (self.queue, SECRET * 20_000), {}),
        ]:
            with self.subTest(name):
                self.assert_raises_privately(qserver.Error, lambda: getattr(self.client, name)(*args, **options))
            with self.subTest(name, awaited=True):
                self.assert_raises_privately(qserver.Error, lambda: asyncio.run(getattr(producer, name)(*args, **options)))

    def test_shared_enqueue_that_fails_in_its_thread(self) -> None:
        producer = qserver.AsyncClient(SERVER.url.replace("://", f"://ann:{SECRET}@"))
        self.addCleanup(lambda: asyncio.run(producer.close()))
        asyncio.run(producer.ping())
        self.enterContext(mock.patch("qserver._pipeline.Connection.end_exchange", return_value=None))
        self.enterContext(mock.patch("qserver._stream.Stream.send", side_effect=MemoryError))
        for body in SECRET, SECRET, SECRET * 20_000:  # on an idle connection, on a new one, and alone
            self.assert_raises_privately(MemoryError, lambda: asyncio.run(producer.enqueue(self.queue, body)))

    def test_invalid_url(self):
        url = f"qserver://ann:{SECRET}@host/0"
        for make in qserver.URL.parse, qserver.Client, qserver.AsyncClient, lambda url: qserver.Worker(print, "q", url=url):
            with self.subTest(make):
                self.assert_raises_privately(ValueError, lambda: make(url))

    def test_server_that_hangs_up_during_the_login(self):
        listener = self.enterContext(socket.create_server(("127.0.0.1", 0)))

        def serve():
            with listener, listener.accept()[0] as peer:
                peer.recv(100)
                peer.sendall(b"CLIENT_ERROR unauthenticated\r\n")
                peer.recv(100)

        client = qserver.Client(f"qserver://ann:{SECRET}@127.0.0.1:{listener.getsockname()[1]}?retry=0")
        threading.Thread(target=serve, daemon=True).start()
        self.assert_raises_privately(qserver.Unavailable, client.ping)

    def test_command_whose_handler_fails_to_load(self):
        with (
            mock.patch("sys.argv", ["qserver-worker", "--url", f"qserver://ann:{SECRET}@127.0.0.1", "job", "q"]),
            mock.patch("qserver.cli.load_handler", side_effect=KeyError),
        ):
            self.assert_raises_privately(KeyError, cli.main)

    @skipUnless(Path("/proc/self/cmdline").exists(), "needs Linux")
    def test_process_list(self):
        (self.dir / "job.py").write_text("def work(job): pass")
        url = SERVER.url.replace("://", f"://ann:{SECRET}@")
        self.client.enqueue(self.queue, "job")
        worker = self.spawn(*WORKER, "--url", url, self.dir / "job.py", self.queue)
        self.wait_counts()
        self.assertIn(url.replace(SECRET, "******"), Path(f"/proc/{worker.pid}/cmdline").read_text())
