"""Looks up host names, and remembers the latest addresses of each for the whole process.

Nothing can interrupt getaddrinfo, so a lookup that the caller can do without runs in a thread of its own. The caller
polls instead of using a lock, which a signal handler, a forked child or a green thread could not share.
"""

import _thread
import math
import os
import re
import socket
import sys
import time
from contextlib import suppress
from typing import Any

_NUMERIC = re.compile(r":|^[\d.]+$")
_POLL = 0.001
_LOST_AFTER = 60.0  # seconds; a green thread never ends if its native thread stops running it

remembered: dict[tuple[str, int], list[tuple[int, Any]]] = {}  # families and addresses, by name and port
_pending: dict[tuple[tuple[str, int], int], float] = {}  # when each lookup began, by host and process ID


def look_up(host: tuple[str, int]) -> None:
    entries = socket.getaddrinfo(*host, 0, socket.SOCK_STREAM)
    remembered[host] = list(dict.fromkeys((entry[0], entry[4]) for entry in entries))


def refresh(host: tuple[str, int], timeout: float) -> None:
    """Like look_up, but ignores errors, and leaves a lookup to finish alone once it is timeout seconds old."""
    def run() -> None:
        with suppress(Exception):
            look_up(host)
        _pending.pop(key, None)

    key, start = (host, os.getpid()), time.monotonic()
    if _NUMERIC.search(host[0]):
        return run()

    # In a native thread, the resolver of gevent or eventlet would start another event loop.
    library = str(getattr(socket.getaddrinfo, "__module__", "")).partition(".")[0]
    green = sys.modules[library] if library in ("gevent", "eventlet") else None

    if _pending.get(key, start) < start - _LOST_AFTER:
        _pending.pop(key, None)
    if _pending.setdefault(key, start) is start:
        try:
            green.spawn(run) if green else _thread.start_new_thread(run, ())
        except RuntimeError:  # the process is exiting, or has too many threads
            run()

    while time.monotonic() < _pending.get(key, -math.inf) + timeout:
        (green or time).sleep(_POLL)
