"""A private server for an application's tests. It is real, so keys, groups and batches work as in production."""

import asyncio
import atexit
import base64
import contextvars
import http.client
import inspect
import json
import os
import re
import warnings
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from dataclasses import dataclass
from datetime import datetime
from typing import Any, Literal, Self
from urllib.parse import quote

from ._failures import PutOff, raised
from ._runners import Handler, _finish
from ._test_process import DIRECTORY_PREFIX, ServerProcess, polls
from .client import Client
from .records import Job
from .url import URL, Address, defaults_used, off_limits

__all__ = ["Server", "StoredJob"]

_DAY = 86400  # seconds. No lease or retry delay this long ends during a test, even under a debugger


@dataclass(frozen=True)
class StoredJob:
    """A job as the server holds it. due_at is when a delayed job becomes ready."""

    body: bytes
    group: str = ""
    key: str = ""
    due_at: datetime | None = None


class Server:
    """Runs QSERVER_BIN, or else qserver from PATH, until close is called or this process ends.

    It sets QSERVER_URL and QSERVER_ADMIN, so create it before the application creates its clients.
    While it is open, no client can connect to the server that the environment had selected before.
    prefix becomes the URL's option. The methods take queue names without it.
    """

    def __init__(self, *, prefix: str = "") -> None:
        if any(DIRECTORY_PREFIX not in url for url in defaults_used):
            warnings.warn(
                "a qserver client or worker was created before the test server, and has the earlier "
                "QSERVER_URL: create the server before you import the application", RuntimeWarning, stacklevel=2,
            )

        self._inherited = _inherited_hosts()
        self._process = ServerProcess()
        self._owner: int | None = os.getpid()
        self._runner = asyncio.Runner(loop_factory=asyncio.new_event_loop)  # a factory leaves the thread's loop alone
        self.url = f"qserver://{quote(self._process.socket, safe='')}" + (prefix and f"?prefix={quote(prefix)}")
        try:
            self._client = Client(self.url)
            self.reset()
        except BaseException:
            self._process.close()
            raise
        off_limits.extend(self._inherited)
        atexit.register(self.close)

    def bodies(self, queue: str, state: Literal["waiting", "ready", "delayed", "dead"] = "waiting") -> list[bytes]:
        """Returns the bodies of a queue's jobs, oldest first, without taking them. waiting is ready or delayed."""
        return [job.body for job in self.jobs(queue, state)]

    def jobs(self, queue: str, state: Literal["waiting", "ready", "delayed", "dead"] = "waiting") -> list[StoredJob]:
        """Like bodies, but also returns each job's group, key and due time."""
        if state not in ("waiting", "ready", "delayed", "dead"):
            raise ValueError(f"invalid state {state!r}: expected waiting, ready, delayed or dead")
        self._await_callbacks()

        # A job that becomes due between the two lists is in both.
        name = self._name(queue)
        messages = {
            message["id"]: message
            for each in (("delayed", "ready") if state == "waiting" else (state,))
            for message in self._list(f"/api/v1/queue/messages?{name}&state={each}", "messages")
        }

        jobs = []
        for id, message in sorted(messages.items()):
            body: bytes | None = base64.b64decode(message.get("body_base64", ""))
            if len(body or b"") < message["size"]:  # a list cuts long bodies off
                body = self._request(f"/api/v1/queue/messages/{id}/body?{name}")
            if body is not None:
                due_at = datetime.fromisoformat(message["due"]) if "due" in message else None
                jobs.append(StoredJob(body, message.get("group", ""), message.get("key", ""), due_at))
        return jobs

    def drain(self, handler: Handler, queues: str | Sequence[str], *, limit: int = 1000) -> int:
        """Calls the handler in this thread until no job is ready, and returns the number of calls.

        A job that fails, or raises RetryLater, stays delayed until make_due. PermanentError makes a dead letter.
        Every exception but RetryLater ends the drain and reaches the caller. More than limit jobs raise RuntimeError.
        Async handlers share one event loop, which lasts until close.
        """
        count = 0
        for count, job in enumerate(self._jobs(queues, limit), 1):
            with self._settling(job):
                if (result := handler(job)) is not None:
                    self._wait_for(result)
        return count

    async def drain_async(self, handler: Handler, queues: str | Sequence[str], *, limit: int = 1000) -> int:
        """Like drain, but runs the handler on the caller's event loop."""
        count = 0
        for count, job in enumerate(self._jobs(queues, limit), 1):
            with self._settling(job):
                await _finish(handler(job))
        return count

    def make_due(self, queue: str) -> int:
        """Makes a queue's delayed jobs ready, including retries, and returns their number."""
        self._await_callbacks()
        reply = self._request(f"/api/v1/queue/actions?{self._name(queue)}", {"do": "redrive", "state": "delayed"})
        if reply is None:
            return 0

        action = json.loads(reply)
        for _ in polls("make the jobs due"):
            if action["ended"]:
                break
            action = json.loads(self._request(f"/api/v1/actions/{action['id']}") or b"")
        return int(action["done"])

    def relay(self, database_url: str) -> None:
        """Moves the committed rows of a test database's outbox to this server.

        It raises RuntimeError if a row cannot be enqueued. It never reads DATABASE_URL, which may name a real database.
        """
        self._require_open()
        if not database_url:
            raise ValueError("relay needs the URL of the test database")
        self._process.relay(database_url, self.url)

    def reset(self) -> None:
        """Forgets all jobs, dedup IDs, keys, batches and settings. The addresses stay, so clients reconnect."""
        self._require_open()
        self._admin = self._process.restart()  # a purge would keep most of them

        os.environ.update(QSERVER_URL=self.url, QSERVER_ADMIN=self._admin, QSERVER_CONFIG=os.devnull)
        for name in "QSERVER_ADMIN_CA", "QSERVER_TOKEN", "QSERVER_REPL_SECRET_FILE":
            os.environ.pop(name, None)

    def close(self) -> None:
        """Stops the server and deletes its data. The variables stay, so that no later client reaches another server."""
        if self._owner != os.getpid():  # it is closed, or this is a forked child
            return

        self._owner = None
        atexit.unregister(self.close)
        for host in self._inherited:
            off_limits.remove(host)
        self._client.close()
        self._process.close()
        if not _in_event_loop():
            self._runner.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _require_open(self) -> None:
        if self._owner is None:
            raise RuntimeError("the test server is closed")

    def _jobs(self, queues: str | Sequence[str], limit: int) -> Iterator[Job]:
        self._require_open()
        count = 0
        while job := self._reserve(queues):
            if count >= limit:
                self._client.requeue(job)
                raise RuntimeError(
                    f"{job.queue} is not empty after {limit} jobs: raise limit, unless a job enqueues itself"
                )
            count += 1
            yield job

    def _reserve(self, queues: str | Sequence[str]) -> Job | None:
        if job := self._client.reserve(queues, lease=_DAY):
            return job
        self._await_callbacks()
        return self._client.reserve(queues, lease=_DAY)

    @contextmanager
    def _settling(self, job: Job) -> Iterator[None]:
        """Reports the outcome of the block as a worker would, except for the length of delays."""
        try:
            yield
        except BaseException as error:
            if isinstance(result := raised(job, error), PutOff):
                self._client.requeue(job, delay=_DAY)
                return
            if result.permanent:
                self._client.bury(job, result.reason)
            else:
                self._client.fail(job, result.reason, backoff=_DAY)
            raise
        else:
            self._client.ack(job)

    def _wait_for(self, result: object) -> None:
        """Waits for the work that a handler has returned."""
        if not _in_event_loop():
            self._runner.run(_finish(result), context=contextvars.copy_context())
            return

        # This thread cannot wait for the loop, so only a result that needs no waiting will do.
        if inspect.iscoroutine(result):
            result.close()
        else:
            with closing(_finish(result)) as finishing:
                try:
                    finishing.send(None)
                except StopIteration:
                    return
        raise RuntimeError("an event loop is running: use `await server.drain_async(...)` for this handler")

    def _await_callbacks(self) -> None:
        """The server enqueues a batch's callback, and removes canceled members, shortly after it has replied."""
        for _ in polls("finish a batch"):
            if not any(map(_is_finishing, self._list("/api/v1/batches?", "batches"))):
                return

    def _name(self, queue: str) -> str:
        """Returns a query parameter, because a path cannot name every queue."""
        stored = self._client.url.stored_name(queue)
        return "name=" + quote(re.sub(r"^\{(.+)\}$", r"\1", stored), safe="")  # as the memcached port reads {mail}

    def _list(self, path: str, field: str) -> Iterator[dict[str, Any]]:
        while path and (reply := self._request(path)):
            page = json.loads(reply)
            yield from page[field]
            path = page.get("next")

    def _request(self, path: str, body: object = None) -> bytes | None:
        """Returns None for a queue or message that does not exist."""
        self._require_open()
        with closing(http.client.HTTPConnection(self._admin, timeout=30)) as connection:
            if body is None:
                connection.request("GET", path)
            else:
                connection.request("POST", path, json.dumps(body), {"Content-Type": "application/json"})
            response = connection.getresponse()
            data = response.read()

        if response.status == 404:
            return None
        if response.status >= 300:
            raise RuntimeError(f"the test server refused {path}: {data.decode(errors='replace')}")
        return data


def _inherited_hosts() -> list[Address]:
    """Returns the hosts that a client would use by default, other than a test server."""
    try:
        hosts = URL.parse(os.environ.get("QSERVER_URL") or "127.0.0.1").hosts
    except ValueError:  # no client can use it
        return []
    return [host for host in hosts if DIRECTORY_PREFIX not in str(host)]


def _is_finishing(batch: dict[str, Any]) -> bool:
    if batch["pending"]:
        return bool(batch.get("canceled")) and batch["pending"] > batch.get("stopping", 0)
    return batch["state"] != "open" and not batch.get("refusal")


def _in_event_loop() -> bool:
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return False
    return True
