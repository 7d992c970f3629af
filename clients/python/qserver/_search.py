"""One search for the leader, in a thread that lasts no longer than the search."""

import _thread
import atexit
import os
import signal
import socket
import time
from collections.abc import Callable
from contextlib import closing, suppress
from enum import Enum, auto
from types import BuiltinFunctionType

from ._connection import HURRIED, Connection
from ._servers import Server, candidates
from .errors import Error
from .url import URL

_REPLY_TIMEOUT = 2.0  # seconds for the login, and again for the statistics
_FORK_WAIT, _EXIT_WAIT = 1.0, 0.1  # seconds for a stopped search to return from the resolver or from OpenSSL


class Miss(Enum):
    """Why a search has no leader to report."""

    NO_LEADER = auto()
    NO_CLUSTER = auto()  # the server in use is a single server, a master or a slave, or the only address
    NOT_BEGUN = auto()  # it was stopped before it was due


class Search:
    """Asks the URL's addresses for their role, starting with the one in use. Its thread passes the result to report."""

    def __init__(self, url: URL, in_use: Server, report: Callable[[Server | Miss], None]) -> None:
        self._url, self._in_use, self._report = url, in_use, report
        self._pid = os.getpid()
        self._thread_id: int | None = None
        self._stopped = False
        self._sockets: list[socket.socket] = []  # a duplicate of the open one. The thread that removes it closes it

        # These locks serve as events. threading.Event has an inner lock, on which a signal handler could deadlock.
        self._wake, self._done = _thread.allocate_lock(), _thread.allocate_lock()
        self._wake.acquire()
        self._done.acquire()

    def start(self, due: float) -> None:
        """Returns at once. due is on the monotonic clock."""
        _running.add(self)
        try:
            # threading.Thread would make the call wait for the thread. gevent and eventlet start a greenlet here.
            _thread.start_new_thread(self._run, (due,))
        except RuntimeError:  # the process is exiting, or has too many threads
            self._finish(Miss.NO_LEADER)

    def stop(self) -> None:
        """Interrupts the search without waiting for it. A forked child leaves its parent's search alone."""
        if self._stopped or self._pid != os.getpid():
            return

        self._stopped = True
        with suppress(RuntimeError):  # another thread has also called stop
            self._wake.release()
        self._hang_up()

    def join(self, deadline: float) -> None:
        """Waits until the thread has exited."""
        if self._pid != os.getpid() or not self._done.acquire(timeout=max(deadline - time.monotonic(), 0)):
            return
        self._done.release()

        # Python's warning about a fork counts the kernel's threads, where this one lasts a moment longer.
        while os.path.exists(f"/proc/self/task/{self._thread_id}") and time.monotonic() < deadline:
            time.sleep(0.001)

    def _run(self, due: float) -> None:
        self._thread_id = _thread.get_native_id()
        result: Server | Miss = Miss.NO_LEADER
        try:
            # A write after _hang_up raises SIGPIPE, which ends a program that has restored the default action.
            if _threads_are_native() and hasattr(signal, "pthread_sigmask"):
                signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGPIPE})

            self._wake.acquire(timeout=max(due - time.monotonic(), 0))
            result = Miss.NOT_BEGUN if self._stopped else self._find()
        finally:
            self._finish(result)

    def _finish(self, result: Server | Miss) -> None:
        self._report(result)
        _running.discard(self)
        self._done.release()

    def _find(self) -> Server | Miss:
        """Resolves a host only when it reaches it, because the lookup of a dead node's name can be slow."""
        role = self._ask(self._in_use)
        if role == b"leader":
            return self._in_use
        if role is None:
            return Miss.NO_CLUSTER

        asked, unresolved = {self._in_use.address}, False
        for host, address in enumerate(self._url.hosts):
            if self._stopped:
                return Miss.NO_LEADER

            try:
                servers = candidates(host, address, self._in_use)
            except (OSError, UnicodeError):  # the latter is for a malformed name
                unresolved = True
                continue

            for server in servers:
                if server.address not in asked:
                    asked.add(server.address)
                    if not self._stopped and self._ask(server) == b"leader":
                        return server
        return Miss.NO_LEADER if len(asked) > 1 or unresolved else Miss.NO_CLUSTER

    def _ask(self, server: Server) -> bytes | None:
        """Needs a new connection, because a follower that has relayed a command also relays stats."""
        step, timeout = min(self._url.timeout, HURRIED), min(self._url.timeout, _REPLY_TIMEOUT)
        try:
            with closing(Connection(self._url, server, step, step, self._watch)) as connection:
                connection.log_in(self._url, b"", timeout, login_grace=0)
                return connection.cluster_role(timeout)
        except (OSError, ValueError, Error):  # ValueError stands for a malformed reply
            return b"unknown"
        finally:
            self._hang_up()

    def _watch(self, connected: socket.socket) -> None:
        """Lets stop interrupt a connection. That takes a duplicate, because TLS detaches the original."""
        self._sockets.append(connected.dup())
        if self._stopped:
            self._hang_up()

    def _hang_up(self) -> None:
        with suppress(IndexError, OSError), self._sockets.pop() as duplicate:
            duplicate.shutdown(socket.SHUT_RDWR)


_running: set[Search] = set()


def _threads_are_native() -> bool:
    """Under gevent or eventlet, a search is a greenlet, which shares the application's thread."""
    return isinstance(_thread.start_new_thread, BuiltinFunctionType)


def _stop_all(timeout: float) -> None:
    """Ends the threads before a fork or an exit.

    A child would inherit the locks that a thread holds in the resolver or in OpenSSL, which is why Python 3.12 warns of
    a fork with threads. An exit frees OpenSSL's state, even while a thread uses it.
    """
    searches = _running.copy()
    for search in searches:
        search.stop()

    # A greenlet poses neither risk, and waiting for it would run other greenlets in the middle of the fork.
    if _threads_are_native():
        deadline = time.monotonic() + timeout
        for search in searches:
            search.join(deadline)


atexit.register(_stop_all, _EXIT_WAIT)
if hasattr(os, "register_at_fork"):  # Windows has no fork
    os.register_at_fork(before=lambda: _stop_all(_FORK_WAIT), after_in_child=_running.clear)
