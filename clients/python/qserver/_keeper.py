"""The worker's side of the lease keeper.

The keeper is a process because a handler that holds the GIL would stall a thread.
"""

import logging
import os
import selectors
import signal
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import suppress

from ._forks import resume
from ._keeper_process import (
    Canceled, Connected, Extended, Failed, Fatal, Key, LeaseLost, LogLine, Report, Update, frame, unframe,
)
from .records import Job, Reserved
from .url import URL

log = logging.getLogger("qserver")
_PROGRAM = "import sys; sys.path.append(sys.argv[1]); from qserver._keeper_process import main; main()"
_ROOT = os.path.dirname(os.path.dirname(os.path.abspath(__file__)))


class Keeper:
    def __init__(self, url: URL, queue: str, lease: float, fail: Callable[[Exception], None]) -> None:
        """Another thread calls fail if the keeper cannot be repaired."""
        self._url, self._queue, self._lease, self._on_failure = url, queue, lease, fail
        self._held: dict[Key, float] = {}  # since when, on the monotonic clock, which the processes share
        self._canceled: set[Key] = set()  # until they are settled, because a restart makes the server forget
        self.on_canceled: Callable[[Canceled], None] = lambda _: None  # any thread may call it
        self.expects_loss: Callable[[Key], bool] = lambda _: False  # whether the job may have released itself
        self._extended = 0.0
        self._failed = 0.0
        self._lock = threading.RLock()
        self._closed = False
        self.error: Exception | None = None
        self._decided = threading.Event()  # set while the keeper is connected, and after an error

        self._spawn()
        self._watcher = threading.Thread(target=self._watch, name="qserver-keeper", daemon=True)
        self._watcher.start()

    def ready(self, wait: float = 0) -> bool:
        """Reports whether the keeper is running and connected."""
        return self._decided.wait(wait) and not self.error

    def hold(self, jobs: list[Job]) -> None:
        """Extends the jobs' leases until they are settled."""
        keys = [(job.queue, job.receipt, job.id) for job in jobs]
        self._held.update(dict.fromkeys(keys, time.monotonic()))
        self._send([(key, None, None) for key in keys])

    def lease_lost(self, job: Job) -> bool:
        """Reports whether another worker may have the job: the server has said so, or has confirmed nothing for a whole
        lease.
        """
        return self._lost_by(job, time.monotonic())

    def known_lost(self, job: Job) -> bool:
        """Like lease_lost, but only failed requests count as silence: reports wait while a handler holds the GIL."""
        return self._lost_by(job, self._failed)

    def _lost_by(self, job: Job, moment: float) -> bool:
        since = self._held.get((job.queue, job.receipt, job.id))
        return since is None or moment > max(since, self._extended) + self._lease

    def known_canceled(self, job: Job) -> bool:
        """Reports whether an extension has found the unsettled job canceled."""
        return (job.queue, job.receipt, job.id) in self._canceled

    def settle(self, job: Job, command: bytes, unfinished: bool = False) -> None:
        """Sends the job's outcome in the background, even if the worker dies meanwhile.

        Outcomes wait a moment to share a round trip, except one that another job may be waiting for.
        If the job is unfinished and turns out to be canceled, on_canceled gets it back.
        """
        key, returned = (job.queue, job.receipt, job.id), Job(*job) if unfinished else None
        self._held.pop(key, None)
        urgent = isinstance(job, Reserved) and job.at_limit
        if key not in self._canceled:
            self._send([(key, command, returned)], urgent)
            return

        self._canceled.discard(key)
        self._send([(key, command, None)], urgent)  # its batch may be waiting for a reply
        if returned:
            self.on_canceled(Canceled(key, returned))

    def close(self) -> None:
        """Waits for up to one lease until all outcomes are sent."""
        with self._lock, suppress(OSError):
            self._closed = True
            self._socket.shutdown(socket.SHUT_WR)
        self._watcher.join()
        self._socket.close()
        self._bell.close()

    def _send(self, updates: list[Update], urgent: bool = False) -> None:
        with self._lock:
            if self._closed:
                return

            try:
                self._socket.sendall(frame(updates))
                if urgent:
                    self._bell.send(b".")
            except (ConnectionError, BlockingIOError):  # _watch reports a dead keeper, and a full bell rings already
                pass

    def _spawn(self) -> None:
        self._socket, theirs = socket.socketpair()
        self._socket.settimeout(None)
        self._socket.sendall(frame((self._url, self._queue, self._lease, os.getpid())))
        self._bell, their_bell = socket.socketpair()
        self._bell.setblocking(False)

        # The keeper inherits the mask, and so outlasts a signal to the process group.
        mask = signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTERM, signal.SIGINT, signal.SIGQUIT, signal.SIGHUP})
        try:
            self._process = subprocess.Popen(
                [sys.executable, "-SPc", _PROGRAM, _ROOT], stdin=theirs.fileno(), stdout=their_bell.fileno(),
            )
        except OSError as error:
            raise ChildProcessError(f"cannot start the lease keeper: {error}") from error
        finally:
            signal.pthread_sigmask(signal.SIG_SETMASK, mask)
            theirs.close()
            their_bell.close()

    def _watch(self) -> None:
        """Replaces the keeper if it is killed. One that crashes, or never reports, would do so again."""
        try:
            while True:
                report = None
                for report in self._reports():
                    self._apply(report)
                self._apply(Connected(False))
                status = self._process.wait()

                with self._lock:
                    if self._closed:
                        return
                    if status > 0 or report is None:
                        raise ChildProcessError(f"the lease keeper exited with status {status}")
                    log.error(
                        "the lease keeper exited with status %d; restarting it. Jobs that just finished may run again",
                        status,
                    )
                    with self._socket, self._bell:
                        self._spawn()
                    self._send([(key, None, None) for key in self._held.copy()])
        except Exception as error:
            self._apply(Fatal(error))

    def _reports(self) -> Iterator[Report]:
        """Ends when the keeper exits. Meanwhile, it resumes a stopped keeper before a lease can expire."""
        received = bytearray()
        with selectors.DefaultSelector() as selector, suppress(ConnectionError):
            selector.register(self._socket, selectors.EVENT_READ)
            while True:
                if not selector.select(min(self._lease / 6, 1)):
                    # A process that was forked during _spawn keeps the socket open.
                    if self._process.poll() is not None:
                        return
                    resume(self._process.pid, "the lease keeper")
                elif data := self._socket.recv(1 << 16):
                    received += data
                    yield from unframe(received)
                else:
                    return

    def _apply(self, report: Report) -> None:
        match report:
            case LogLine(text):
                log.warning("%s", text)
            case Extended(began):
                self._extended = began
            case Failed(at):
                self._failed = at
            case LeaseLost(key, settled):
                expected = self.expects_loss(key)
                held = self._held.pop(key, None) is not None  # otherwise its outcome, if any, finds the loss again
                if settled or (held and not expected):
                    log.warning(
                        "%s: the lease of message %d was lost or settled; it may run again, unless canceled", key[0],
                        key[2],
                    )
            case Canceled(key):
                self._canceled.add(key)  # first, so that whoever sees the loss also sees its reason
                if self._held.pop(key, None) is None:  # it is settled already
                    self._canceled.discard(key)
                self.on_canceled(report)
            case _ if self.error:  # the first error is final
                pass
            case Fatal(error):
                self.error = error
                self._decided.set()
                self._on_failure(error)
            case Connected(True):
                self._decided.set()
            case Connected(False):
                self._decided.clear()
