"""The base of the unittest suites. python_test.go supplies the server."""
import hashlib
import json
import os
import re
import subprocess
import sys
import tempfile
import time
import unittest
import urllib.request
import uuid
from pathlib import Path

import qserver


class Case(unittest.TestCase):
    def setUp(self):
        self.client = self.enterContext(qserver.Client())
        self.queue = uuid.uuid4().hex
        self.dir = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.log = self.dir / "log"
        self.log.touch()
        self.api("settings", "PATCH", {"max_deliveries": 1})

    def api(self, path, method="GET", body=None):
        url = f"http://{os.environ['TEST_HTTP']}/api/v1/queues/{self.queue}/{path}"
        request = urllib.request.Request(url, body and json.dumps(body).encode(), {"Content-Type": "application/json"}, method=method)
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request) as response:
            return json.load(response)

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
