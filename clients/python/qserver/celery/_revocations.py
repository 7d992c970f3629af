"""Stores revocations on the server, for the workers that start later than the broadcast.

Each is a delayed message whose job key is a task ID or a stamp. The key "latest" tells a worker which tasks it need not
look up.
"""

import time
from collections.abc import Iterable, Iterator
from typing import Any

from celery.utils.functional import maybe_list
from kombu.utils import json

from .. import _commands as commands
from .._connection import Reply
from .._pool import Pool
from ..errors import Error, PermissionDenied
from ..records import Job, Reserved
from ._directory import Directory

_KEPT = 400 * 86400  # seconds. Never change this: workers derive the time of a revocation from when it is due
_LATEST = "latest"
RETRY_REFUSED = 300  # seconds. The server logs each refusal, and its cause rarely ends soon


def store(directory: Directory, method: str, arguments: dict[str, Any]) -> None:
    """Stores what a control command revokes, if anything."""
    keys: list[str] = []
    if method in ("revoke", "terminate"):
        keys = [f"task:{task}" for task in maybe_list(arguments.get("task_id")) or ()]
    elif method == "revoke_by_stamped_headers":
        # Convert the stamps to the form in which a task carries them: an enum becomes its value.
        stamps = json.loads(json.dumps(arguments.get("headers") or {}))
        pairs = (text.split("=")[:2] for text in stamps) if isinstance(stamps, list) else stamps.items()
        keys = list(_stamp_keys(pairs))

    if keys:
        directory.run([directory.put(directory.revoked, key, key, _KEPT) for key in keys])
        directory.run([directory.put(directory.revoked, _LATEST, _LATEST, _KEPT)])


def _stamp_keys(stamps: Iterable[Any]) -> Iterator[str]:
    return (f"stamp:{name}={value!r}" for name, values in stamps for value in maybe_list(values) or ())


class Revocations:
    """Finds the revoked ones among the jobs that a worker reserves."""

    def __init__(self, directory: Directory, window: float) -> None:
        """A revocation also applies to tasks that are sent up to window seconds after it.

        Later, its ID or stamp can be used again.
        """
        self._directory, self._window = directory, window
        self._probe = commands.key_info(directory.pool.url.stored_name(directory.revoked), _LATEST)
        self._resume = 0.0
        self._permitted = False  # a lookup has succeeded, so the application may rely on revocations

    def probe(self) -> bytes:
        """Returns the command to send behind the gets, where it costs no round trip."""
        return self._probe if time.monotonic() >= self._resume else b""

    def mark(self, jobs: list[Job], pool: Pool) -> None:
        """Sets each revoked job's revoked_id, and raises if that is unknown.

        pool has reserved the jobs, so it needs no new login.
        """
        reserved = [job for job in jobs if isinstance(job, Reserved)]
        if not reserved or not (probed := reserved[0].probed):
            return

        try:
            if isinstance(probed, Error) or probed[1]:
                self._mark(reserved, Directory(pool, self._directory.name, retry=False), probed)
            self._permitted = True
        except PermissionDenied:
            if self._permitted:
                raise
            self._resume = time.monotonic() + RETRY_REFUSED  # the listener is refused too, and warns

    def latest_id(self) -> int:
        """Returns a number that changes with every stored revocation."""
        found = self._directory.look_up(self._directory.revoked, [_LATEST])
        self._permitted = True
        return int(found[_LATEST]["id"]) if found else 0

    def catch_up(self, jobs: list[Job]) -> list[str]:
        """Resumes the probes, and returns the IDs of the revoked tasks among jobs that were reserved earlier."""
        self._resume = 0.0
        if reserved := [job for job in jobs if isinstance(job, Reserved)]:
            self._mark(reserved, self._directory, None)
        return [job.revoked_id for job in reserved if job.revoked_id]

    def _mark(self, jobs: list[Reserved], directory: Directory, probed: Reply | Error | None) -> None:
        if isinstance(probed, tuple):
            latest = json.loads(probed[1])
        else:
            latest = directory.look_up(directory.revoked, [_LATEST]).get(_LATEST)

        tasks = [(job, *_identify(job)) for job in jobs if latest and self._covers(latest, job)]
        found = directory.look_up(directory.revoked, {key for _, _, keys in tasks for key in keys})
        for job, task, keys in tasks:
            if any(key in found and self._covers(found[key], job) for key in keys):
                job.revoked_id = task

    def _covers(self, revocation: dict[str, Any], job: Reserved) -> bool:
        return bool(job.enqueued_ms <= revocation.get("due_ms", 0) + (self._window - _KEPT) * 1000)


def _identify(job: Job) -> tuple[str, list[str]]:
    """Returns a task's ID, and the keys that would revoke it."""
    try:
        message = json.loads(job.body)
        headers = message["headers"]
        task = headers.get("id") or message["properties"]["correlation_id"]  # task protocol 1 has no such header
        stamps = headers.get("stamps") or {}
        keys = [f"task:{task}", *_stamp_keys((name, stamps.get(name)) for name in headers.get("stamped_headers") or ())]
        "".join(keys).encode()  # raises for a lone surrogate, which no key can hold
        return task, keys
    except Exception:  # the channel reports a malformed message
        return "", []
