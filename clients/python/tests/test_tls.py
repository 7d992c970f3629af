"""Shared TLS contexts, and TLS on an event loop."""
import asyncio
import os
import shutil
import signal
import socket
import ssl
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from unittest import mock

import qserver

from .network import Proxy
from .server import Server
from .support import Case


class TLS(Case):
    def setUp(self) -> None:
        super().setUp()
        self.ours, self.other = self.issue("ours"), self.issue("other")
        self.server = self.enterContext(closing(Server("-tls-cert", self.ours, "-tls-key", self.dir / "ours.key")))
        self.url = f"qservers://{self.server.address}?timeout=120"
        self.bundle, self.directory = self.dir / "bundle", self.dir / "hashed"
        self.directory.mkdir()
        self.enterContext(mock.patch.dict(os.environ, SSL_CERT_FILE=str(self.bundle), SSL_CERT_DIR=str(self.directory)))

    def issue(self, name: str) -> Path:
        request = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=test".split()
        files = "-out", self.dir / name, "-keyout", self.dir / f"{name}.key"
        subprocess.run([*request, "-addext", "subjectAltName=IP:127.0.0.1", *files], check=True, capture_output=True)
        return self.dir / name

    def connects(self, options: str = "") -> bool:
        with qserver.Client(self.url + options) as client:
            try:
                client.ping()
            except qserver.AuthenticationFailed:
                return False
        return True

    def test_each_process_parses_the_system_cas_once(self) -> None:
        shutil.copy(self.ours, self.bundle)
        original = ssl.SSLContext.load_default_certs
        load = self.enterContext(mock.patch("ssl.SSLContext.load_default_certs", autospec=True, side_effect=original))
        self.enterContext(mock.patch("qserver._tls._LOAD_TIME", 120))
        with ThreadPoolExecutor(8) as threads:
            self.assertEqual(list(threads.map(self.connects, [""] * 8)), [True] * 8)
        self.assertEqual(load.call_count, 1)

        if not (child := os.fork()):
            try:
                os._exit(load.call_count if self.connects() and self.connects() else 0)
            finally:
                os._exit(0)
        self.assertEqual(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]), 2)

    def test_renewed_cas_apply_to_the_next_connection(self) -> None:
        hashed = subprocess.check_output(["openssl", "x509", "-noout", "-hash", "-in", self.ours], text=True).strip()
        ca = self.dir / "ca"
        self.enterContext(mock.patch("qserver._tls._SCAN_INTERVAL", 1e-6))
        for file, options in (self.bundle, ""), (self.directory / f"{hashed}.0", ""), (ca, f"&ca={ca}"):
            with self.subTest(file.name):
                for content, trusted in (self.other, False), (self.ours, True), (self.other, False):
                    shutil.copy(content, file)
                    self.assertEqual(self.connects(options), trusted, content.name)
                file.unlink()
                self.assertFalse(self.connects(options))

    def test_renewed_client_files_apply_to_the_next_connection(self) -> None:
        cert, key = shutil.copy(self.ours, self.dir / "cert"), shutil.copy(self.dir / "ours.key", self.dir / "key")
        options = f"&ca={self.ours}&cert={cert}&key={key}"
        for source, target, match in ("other", cert, False), ("other.key", key, True), ("ours.key", key, False):
            self.connects(options)
            shutil.copy(self.dir / source, target)
            self.assertEqual(self.connects(options), match, source)

    def test_loop_runs_while_a_frozen_server_holds_up_a_record(self) -> None:
        async def main() -> list[int | None]:
            async with qserver.AsyncClient(f"{self.url}&ca={self.ours}") as client:
                await client.ping()
                client._client._pool._idle[0]._socket.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 1)
                self.server.process.send_signal(signal.SIGSTOP)
                os.waitpid(self.server.process.pid, os.WUNTRACED)

                calls = asyncio.gather(*(client.enqueue(self.queue, body) for body in bodies))
                self.assertFalse((await asyncio.wait([calls], timeout=0.1))[0])
                self.server.process.send_signal(signal.SIGCONT)
                return await calls

        bodies = [os.urandom(size) for size in (60_000, 60_000, 500_000)]
        ids = asyncio.run(main())
        with qserver.Client(f"{self.url}&ca={self.ours}") as client:
            jobs = iter(lambda: client.reserve(self.queue), None)
            self.assertTrue({job.id: job.body for job in jobs} == dict(zip(ids, bodies)), "the stored jobs differ")

    def test_loop_runs_while_a_reply_lacks_the_end_of_its_record(self) -> None:
        async def main() -> None:
            async with qserver.AsyncClient(f"qservers://{proxy.address}?timeout=120&ca={self.ours}") as client:
                await client.ping()
                ends = iter([None, -1])  # of the request and its reply
                proxy.rewrite = lambda data: data[:next(ends, None)]
                sent = len(proxy.forwarded)
                call = asyncio.create_task(client.enqueue(self.queue, ""))
                while len(proxy.forwarded) < sent + 2:
                    await asyncio.sleep(0.005)

                self.assertFalse((await asyncio.wait([call], timeout=0.1))[0])
                proxy.disconnect()
                self.assertIsNone(await call)
                self.assertEqual((await client.counts(self.queue)).ready, 1)

        proxy = self.enterContext(Proxy(self.server))
        asyncio.run(main())
