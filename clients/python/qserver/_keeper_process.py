"""The lease keeper's process. It extends leases, and repeats acks and failures until the server answers.

Standard input is a socket. It carries pickled lists of updates from the worker, and log lines back.
"""

import math
import os
import pickle
import select
import time
from contextlib import suppress
from itertools import islice

from . import _commands as commands
from ._pool import MAX_PIPELINE, Pool, pauses
from .errors import Error, PermissionDenied
from .url import URL

Key = tuple[str, int, int]  # queue, receipt, message ID
Update = tuple[Key, commands.Command | None]  # the command that settles the job, or None to start extending its lease
_BATCH_TIME = 0.005  # acks that arrive within this time share a round trip


def frame(value: object) -> bytes:
    data = pickle.dumps(value)
    return len(data).to_bytes(4) + data


def _log(line: str) -> None:
    with suppress(OSError):  # the worker may be gone
        os.write(0, line.encode() + b"\n")


class _Leases:
    def __init__(self, url: URL, lease: float, worker: int) -> None:
        # Leave a silent host while the lease can still be extended through another.
        self._pool = Pool(url._replace(timeout=min(url.timeout, max(lease / 3, 2))))
        self._lease, self._worker = lease, worker
        self._held: set[Key] = set()
        self._extensions: dict[Key, commands.Command] = {}
        self._outcomes: dict[Key, commands.Command] = {}
        self._input = bytearray()
        self._pauses = pauses()
        self._failing = False

    def run(self) -> None:
        due = -math.inf
        while self._read(0 if self._outcomes or self._extensions else 0.1):
            if time.monotonic() >= due and not self._extensions:
                due = time.monotonic() + self._lease / 3
                self._extensions = {key: commands.extend(key[0], key[1], self._lease) for key in self._held}
            self._send(self._extensions)
            self._send(self._outcomes)
            time.sleep(_BATCH_TIME)
        self._release_abandoned()
        deadline = time.monotonic() + self._lease
        while self._outcomes and time.monotonic() < deadline:
            self._send(self._outcomes)
        for queue, _, message in self._outcomes:
            _log(f"{queue}: could not report message {message} before exiting; it will run again when its lease expires")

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
        while len(self._input) >= (end := 4 + int.from_bytes(self._input[:4])):
            for key, command in pickle.loads(self._input[4:end]):
                if command is None:
                    self._held.add(key)
                else:
                    self._held.discard(key)
                    self._extensions.pop(key, None)
                    self._outcomes[key] = command
            del self._input[:end]
        return bool(data)

    def _send(self, pending: dict[Key, commands.Command]) -> None:
        if not (keys := list(islice(pending, MAX_PIPELINE))):
            return
        failure = None
        request = [commands.addressed(pending[key], self._pool.url.stored_name(key[0])) for key in keys]
        for key, reply in zip(keys, self._pool.once(request)):
            if isinstance(reply, PermissionDenied):
                _log(f"{key[0]}: message {key[2]} will run again when its lease expires: {reply}")
            elif isinstance(reply, Error):
                failure = reply
                continue
            elif reply[0][0] != b"HD":
                self._held.discard(key)
                _log(f"{key[0]}: the lease of message {key[2]} was lost or already settled; the job may run again")
            del pending[key]
        if failure:
            if not self._failing:
                _log(f"cannot ack jobs or extend leases, retrying: {failure}")
                self._pauses = pauses()
            time.sleep(min(next(self._pauses), self._lease / 10))
        self._failing = failure is not None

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
    with open(0, "rb", closefd=False) as source:
        leases = _Leases(*pickle.load(source))
    _log("ready")
    leases.run()
