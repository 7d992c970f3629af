"""The worker with sentry-sdk, AnyIO, FastAPI and uvicorn. Discovery leaves this module out, because it needs them."""
import asyncio
import gzip
import http.server
import json
import os
import re
import socket
import subprocess
import sys
import threading
import time
import urllib.request
from contextlib import closing
from pathlib import Path
from unittest import mock

import anyio
import sentry_sdk

import qserver

from .server import Server, binary, environment
from .support import Case


class Collector(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_POST(self):
        body = gzip.decompress(self.rfile.read(int(self.headers["Content-Length"])))
        for item in map(json.loads, body.splitlines()):
            if "logentry" in item:
                errors = [error["type"] for error in item.get("exception", {}).get("values", [])]
                self.server.events.append(errors or [item["logentry"]["params"][-1].partition(":")[0]])
        time.sleep(0.05)  # so that events are still queued when a process ends or forks
        self.send_response(200)
        self.send_header("Content-Length", "0")
        self.end_headers()

    def log_message(self, *_):
        pass


def handler(job):
    if job.body == b"crash":
        os._exit(1)
    if job.body == b"later":
        raise qserver.RetryLater(3600)
    if job.body == b"fails":
        raise OSError
    try:
        {}["key"]
    except KeyError as error:
        raise qserver.PermanentError from error


async def coroutine(job):
    handler(job)


def refused(client, message):
    try:
        client.enqueue(message.queue, message.body)
    except ValueError as error:
        return error


class Sentry(Case):
    def events(self, handler, bodies, **options):
        collector = self.enterContext(http.server.ThreadingHTTPServer(("127.0.0.1", 0), Collector))
        collector.events = []
        threading.Thread(target=collector.serve_forever, args=(0.01,), daemon=True).start()
        self.addCleanup(collector.shutdown)
        sentry_sdk.init(
            f"http://key@127.0.0.1:{collector.server_port}/1", auto_enabling_integrations=False, release="1", http_proxy="",
            _experiments={"transport_compression_algo": "gzip"},
        )

        self.client.enqueue_many(qserver.Message(self.queue, body) for body in ["later", *bodies])
        worker = qserver.Worker(handler, self.queue, **options)
        thread = threading.Thread(target=worker.run, daemon=True)
        thread.start()
        self.wait_counts(delayed=1, dead=len(bodies))
        worker.stop()
        thread.join(120)
        sentry_sdk.flush(120)
        return sorted(collector.events)

    def test_threads(self):
        self.assertEqual(self.events(handler, ["fails", "cause"]), [["KeyError"], ["OSError"]])

    def test_tasks(self):
        self.assertEqual(self.events(coroutine, ["fails", "cause"]), [["KeyError"], ["OSError"]])

    def test_processes(self):
        events = self.events(handler, ["fails", "crash", "crash", "cause"], timeout=600)
        self.assertEqual(events, [["KeyError"], ["OSError"], ["WorkerLost"], ["WorkerLost"]])

    def test_events_hold_no_body(self):
        body, events = os.urandom(8).hex(), []
        sentry_sdk.init(
            "http://key@127.0.0.1:1/1", auto_enabling_integrations=False, release="1",
            before_send=lambda event, _: events.append(event),
        )

        self.client.enqueue(self.queue, body)
        worker = qserver.Worker(lambda job: worker.stop() or handler(job), self.queue)
        worker.run()
        sentry_sdk.capture_exception(refused(self.client, qserver.Message("a b", body)))

        self.assertIn(f"Job(queue='{self.queue}', body=<16 bytes>, id=", str(events[0]))
        self.assertEqual([repr(event).count(body) for event in events], [0, 0])

    def test_local_variables_hold_no_password(self):
        subprocess.check_output([binary(), "passwd", "-token", self.dir / "users", "ann"], env=environment())
        server = self.enterContext(closing(Server("-auth-file", self.dir / "users")))
        password, events = os.urandom(8).hex(), []
        sentry_sdk.init(
            "http://key@127.0.0.1:1/1", auto_enabling_integrations=False, release="1",
            before_send=lambda event, _: events.append(event),
        )

        for executable, error in (sys.executable, qserver.AuthenticationFailed), ("/missing", ChildProcessError):
            worker = qserver.Worker(coroutine, self.queue, url=f"qserver://ann:{password}@{server.address}")
            with mock.patch("sys.executable", executable):
                self.assertRaises(error, asyncio.run, worker.run_async())
            self.assertEqual(repr(events.pop()).count(password), 0)


class AnyIO(Case):
    def test_canceled_task_group_waits_without_spinning(self):
        async def handler(job):
            group.cancel_scope.cancel()
            with mock.patch.object(loop := asyncio.get_running_loop(), "_run_once", wraps=loop._run_once) as iteration:
                await asyncio.sleep(0.3)
            iterations.append(iteration.call_count)

        async def main():
            nonlocal group
            async with anyio.create_task_group() as group:
                group.start_soon(qserver.Worker(handler, self.queue).run_async)

        group, iterations = None, []
        self.client.enqueue(self.queue, "")
        anyio.run(main)
        self.assertLess(iterations[0], 20)
        self.assertEqual(self.client.counts(self.queue), (0, 0, 0, 0))


class FastAPI(Case):
    def test_example_of_the_readme(self):
        readme = (Path(__file__).parents[1] / "README.md").read_text()
        examples = re.findall(r"(?s)```python\n(.*?)```", readme)
        (self.dir / "service.py").write_text(next(code for code in examples if "FastAPI(" in code))
        listener = self.enterContext(socket.create_server(("127.0.0.1", 0)))
        service = self.enterContext(subprocess.Popen(
            [sys.executable, "-u", "-m", "uvicorn", "--no-access-log", "--fd", str(listener.fileno()), "service:app"],
            cwd=self.dir, pass_fds=[listener.fileno()], stdout=subprocess.PIPE,
        ))
        self.addCleanup(service.kill)

        url = "http://%s:%d/users?email=ann" % listener.getsockname()
        urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url, b"", 120).close()
        self.eventually(lambda: self.client.counts("mail"), (0, 0, 0, 0))
        service.terminate()
        self.assertEqual(service.communicate(timeout=120)[0], b"b'ann'\n")
