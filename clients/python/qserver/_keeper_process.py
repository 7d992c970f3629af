"""The lease keeper's process. It extends leases, and repeats acks and failures until the server answers.

Standard input is a socket. It carries pickled lists of updates from the worker, and reports back.
Standard output is another, the bell. Updates do not wake the keeper between two rounds, but a byte there does.
"""

import math
import os
import pickle
import select
import time
from collections.abc import Iterator
from contextlib import suppress
from itertools import islice
from typing import Any, NamedTuple

from . import _commands as commands
from ._pool import MAX_PIPELINE, Pool, pauses
from .errors import Error, PermissionDenied, Refused
from .records import Job
from .url import URL

Key = tuple[str, int, int]  # queue, receipt, message ID
# The command that settles a job, or None to start extending its lease. Then the job to report as Canceled.unfinished.
Update = tuple[Key, bytes | None, Job | None]
_BATCH_TIME = 0.005  # acks that arrive within this time share a round trip, unless the bell rings
_UNUSED_RECEIPT = 2**53 - 1  # the highest that the server accepts


class Connected(NamedTuple):
    """The keeper has gained or lost its connection."""

    connected: bool


class Extended(NamedTuple):
    """The keeper has extended all leases."""

    began: float  # on the monotonic clock


class Failed(NamedTuple):
    """A request of the keeper has failed."""

    at: float  # on the monotonic clock


class LeaseLost(NamedTuple):
    """The server no longer has the job's reservation."""

    key: Key
    settled: bool  # it was the job's outcome that found this, and not an extension


class Canceled(NamedTuple):
    """The job's reservation is gone because the job was canceled."""

    key: Key
    unfinished: Job | None  # the job, if the worker has tried to release it


class LogLine(NamedTuple):
    """A warning for the worker's log."""

    text: str


class Fatal(NamedTuple):
    """The worker must exit."""

    error: Exception


Report = Connected | Extended | Failed | LeaseLost | Canceled | LogLine | Fatal


def frame(value: object) -> bytes:
    data = pickle.dumps(value)
    return len(data).to_bytes(4) + data


def unframe(received: bytearray) -> Iterator[Any]:
    """Removes the complete frames, and yields their values."""
    while len(received) >= (end := 4 + int.from_bytes(received[:4])):
        yield pickle.loads(received[4:end])
        del received[:end]


def _report(report: Report) -> None:
    with suppress(OSError):  # the worker may be gone
        os.write(0, frame(report))


def _warn(key: Key, text: str) -> None:
    _report(LogLine(f"{key[0]}: {text}"))


def _await_batch() -> None:
    if select.select([1], [], [], _BATCH_TIME)[0]:
        with suppress(ConnectionError):  # the worker may be gone
            os.read(1, 1 << 16)


class _Leases:
    def __init__(self, url: URL, queue: str, lease: float, worker: int) -> None:
        # Leave a silent host while the lease can still be extended through another.
        self._pool = Pool(url._replace(timeout=min(url.timeout, max(lease / 3, 2))))
        self._lease, self._worker = lease, worker
        self._probe = commands.extend(url.stored_name(queue), _UNUSED_RECEIPT, lease)  # a slave would answer a ping
        self._held: set[Key] = set()
        self._canceled: set[Key] = set()  # they stay held until they are settled, so that their batches wait
        self._extensions: dict[Key, bytes] = {}
        self._outcomes: dict[Key, bytes] = {}
        self._unfinished: dict[Key, Job] = {}  # of _outcomes
        self._input = bytearray()
        self._pauses: Iterator[float] | None = None  # set while requests fail
        self._connected = False
        self._reported_refused_note = False
        self._due = -math.inf  # when to extend the leases

    def run(self) -> None:
        began = None  # when the unfinished extensions came due
        while self._read(0 if self._outcomes or self._extensions or not self._connected else 0.1):
            idle_check_due = time.monotonic() >= self._due and not self._held
            if self._pauses or not self._connected or idle_check_due:
                self._check_connection()

            if time.monotonic() >= self._due and not self._extensions:
                began = time.monotonic()
                self._due = began + self._lease / 3
                self._extensions = {key: self._extension(key) for key in self._held}
            self._send(self._extensions)
            if began and not self._extensions:
                self._report_progress(Extended(began))
                began = None

            self._send(self._outcomes)
            _await_batch()

        self._release_abandoned()
        deadline = time.monotonic() + self._lease
        while self._outcomes and time.monotonic() < deadline:
            self._send(self._outcomes)
            if self._pool.locked_out:
                break

        for key in self._outcomes:
            _warn(key, f"could not report message {key[2]} before exiting; it will run again when its lease expires")

    def _read(self, timeout: float) -> bool:
        """Applies the worker's updates. Returns False once the worker has ended."""
        alive = os.getppid() == self._worker  # its forked children can keep the socket open
        if not select.select([0], [], [], timeout)[0]:
            return alive

        try:
            data = os.read(0, 1 << 20)
        except ConnectionError:
            return False

        self._input += data
        for updates in unframe(self._input):
            for key, command, unfinished in updates:
                if command is None:
                    self._held.add(key)
                else:
                    self._held.discard(key)
                    self._extensions.pop(key, None)
                    if command != commands.NO_OUTCOME:
                        self._outcomes[key] = command
                    if unfinished:
                        self._unfinished[key] = unfinished
        return bool(data)

    def _extension(self, key: Key) -> bytes:
        return commands.ask_canceled(key[0], key[1], self._lease)

    def _send(self, pending: dict[Key, bytes]) -> None:
        if not (keys := list(islice(pending, MAX_PIPELINE))):
            return

        failure = None
        request = [commands.addressed(pending[key], self._pool.url.stored_name(key[0])) for key in keys]
        for key, reply in zip(keys, self._pool.once(request)):
            if isinstance(reply, PermissionDenied):
                _warn(key, f"message {key[2]} will run again when its lease expires: {reply}")
                _report(Fatal(reply))
            elif isinstance(reply, Refused) and (unnoted := commands.without_note(pending[key])):
                pending[key] = unnoted
                self._report_refused_note(reply)
                continue
            elif isinstance(reply, Error):
                failure = reply
                continue
            elif key in self._canceled or commands.says_canceled(reply):
                self._note_canceled(key)
            elif reply[0][0] != b"HD":
                self._due = -math.inf  # a crash may have lost the other leases too, whose jobs must not start
                if pending[key] != self._extension(key):  # only the reply to an extension tells why the job is gone
                    pending[key] = self._extension(key)
                    continue
                self._held.discard(key)
                _report(LeaseLost(key, settled=pending is self._outcomes))
            del pending[key]
            self._unfinished.pop(key, None)

        if failure:
            self._due = -math.inf  # to learn which leases have survived as soon as the server is back
            self._back_off(failure)
        else:
            self._pauses = None

    def _note_canceled(self, key: Key) -> None:
        """Reports a cancellation once, and again if the worker has settled the job as unfinished before it knew."""
        if key not in self._canceled or key in self._unfinished:
            _report(Canceled(key, self._unfinished.get(key)))

        if key in self._held:
            self._canceled.add(key)
        else:
            self._canceled.discard(key)

    def _report_refused_note(self, refusal: Refused) -> None:
        if self._reported_refused_note:
            return

        self._reported_refused_note = True
        text = f"the server refuses to count a give-back ({refusal}), so an outage may repeat a job every minute"
        _report(LogLine(text))

    def _check_connection(self) -> None:
        """Connects before a job depends on it: a password that is valid now may not be valid later."""
        [reply] = self._pool.once([self._probe])
        connected = isinstance(reply, (tuple, PermissionDenied))  # the worker may have left that queue
        if connected != self._connected:
            self._connected = connected
            _report(Connected(connected))

        if isinstance(reply, Error) and not connected:
            self._back_off(reply)
        elif not self._outcomes and not self._extensions:
            self._pauses = None

    def _report_progress(self, report: Extended | Failed) -> None:
        # A worker reads nothing while a handler holds the GIL.
        if self._held and select.select([], [0], [], 0)[1]:
            _report(report)

    def _back_off(self, failure: Error) -> None:
        self._report_progress(Failed(time.monotonic()))
        if self._pool.locked_out:
            _report(Fatal(failure))
        elif not self._pauses:
            _report(LogLine(f"cannot ack jobs or extend leases, retrying: {failure}"))
        self._pauses = self._pauses or pauses()
        time.sleep(min(next(self._pauses), self._lease / 10))

    def _release_abandoned(self) -> None:
        """Fails a dead worker's only job. Several jobs expire instead, so that the server treats them as suspects."""
        for key in self._held:
            if len(self._held) == 1:
                reason = "WorkerLost: the worker process exited or was killed"
                self._outcomes[key] = commands.fail(key[0], key[1], reason, "defaultbackoff=1", position="keep")
            else:
                self._outcomes[key] = commands.extend(key[0], key[1], 1)


def main() -> None:
    os.set_blocking(0, True)  # gevent's sockets are non-blocking
    settings = os.read(0, int.from_bytes(os.read(0, 4)))  # written before this process started
    _Leases(*pickle.loads(settings)).run()
