"""The base of the suites. Importing it starts their server, and makes the modules in app/ importable, also in child processes."""
import atexit
import hashlib
import os
import re
import subprocess
import sys
import tempfile
import time
import unittest
import uuid
from pathlib import Path

import qserver

from .server import Server

SERVER = Server("-allow-flush-all")
atexit.register(SERVER.close)
WORKER = "-c", "from qserver.cli import main; main()"
sys.path.insert(0, str(Path(__file__).parent / "app"))
os.environ.update(QSERVER_URL=SERVER.url, PYTHONPATH=os.pathsep.join(map(os.path.abspath, sys.path)))


class Case(unittest.TestCase):
    def setUp(self):
        self.client = self.enterContext(qserver.Client())
        self.queue = uuid.uuid4().hex
        self.dir = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.log = self.dir / "log"
        self.log.touch()
        self.api("settings", "PATCH", {"max_deliveries": 1})

    def api(self, path, method="GET", body=None):
        return SERVER.api(f"queues/{self.queue}/{path}", method, body)

    def spawn(self, *args, stdout=None, **variables):
        process = subprocess.Popen([sys.executable, *args], stdout=stdout, env={**os.environ, "TEST_LOG": str(self.log), **variables})
        self.addCleanup(process.wait)
        self.addCleanup(process.kill)
        return process

    def runs(self, body=None):
        return self.log.read_text().count("start " + (hashlib.sha256(body.encode()).hexdigest() if body else ""))

    def eventually(self, get, want):
        deadline = time.monotonic() + 120
        while (got := get()) != want and time.monotonic() < deadline:
            time.sleep(0.02)
        self.assertEqual(got, want)

    def wait_counts(self, ready=0, reserved=0, delayed=0, dead=0):
        self.eventually(lambda: self.client.counts(self.queue), (ready, reserved, delayed, dead))

    def assert_dead(self, *patterns):
        self.wait_counts(dead=len(patterns))
        reasons = sorted(message["error"] for message in self.api("messages?state=dead")["messages"])
        for pattern in patterns:
            self.assertTrue(any(re.match(pattern, reason) for reason in reasons), f"{pattern} is not in {reasons}")
