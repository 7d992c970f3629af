"""Waiting for a socket, until its timeout or until the cluster has replaced the leader."""

import io
import socket
import ssl
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Any

_LATE = 1.0  # seconds beyond a request's own wait
_POLL = 0.25  # seconds between checks while a reply is late, because another connection may get the answer
_WRITE_SIZE = 1 << 18  # with TLS, the timeout applies to a whole write, even while its bytes move
_MOMENT = 0.001  # the shortest timeout. Zero would make the socket non-blocking, which raises other errors


class Stream(io.RawIOBase):
    """Unlike the result of socket.makefile, it can continue after the socket has timed out."""

    def __init__(self, connected: socket.socket) -> None:
        self._socket = connected
        self.timeout = self.wait = 0.0  # their sum is the longest time in which no byte moves
        self.leader_changed: Callable[[float], bool] | None = None  # it gets the seconds that it may take
        self.ahead = bytearray()  # received, but not yet read

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        if not self.ahead:
            return self._transfer(self._socket.recv_into, buffer)

        size = min(len(buffer), len(self.ahead))
        buffer[:size] = self.ahead[:size]
        del self.ahead[:size]
        return size

    def send_ahead(self, data: bytes) -> bytes:
        """Sends what it can without blocking, and returns the rest. It leaves errors for send to find."""
        with suppress(OSError):
            self._stop_blocking()
            while data:
                data = data[self._socket.send(data):]
        return data

    def read_ahead(self) -> bool:
        """Adds to ahead, and returns False at the end of the stream. After send_ahead, it raises instead of blocking."""
        self.ahead += (data := self._socket.recv(1 << 14))
        return bool(data)

    def is_quiet(self) -> bool:
        """Reports, without blocking, whether the stream is open and has nothing to read. If not, it must be closed."""
        try:
            self._stop_blocking()
            self._socket.recv(1)
        except (BlockingIOError, ssl.SSLWantReadError):
            return True
        except OSError:
            pass
        return False

    def _stop_blocking(self) -> None:
        if self._socket.gettimeout() != 0:
            self._socket.setblocking(False)

    def send(self, data: bytes) -> None:
        rest = memoryview(data)
        while rest:
            sent = self._transfer(self._socket.send, rest[:_WRITE_SIZE])
            rest = rest[sent:]

    def _transfer(self, move: Callable[[memoryview], int], data: memoryview) -> int:
        """Repeats move with the same data after a timeout, as TLS requires."""
        if not self.leader_changed:
            return self._within(self.wait + self.timeout, move, data)

        deadline = time.monotonic() + self.wait + self.timeout
        with suppress(TimeoutError):
            return self._within(self.wait + min(self.timeout, _LATE), move, data)

        while (left := deadline - time.monotonic()) > 0:
            changed = self.leader_changed(left)
            with suppress(TimeoutError):  # the reply may have arrived during the question
                return self._within(_MOMENT if changed else min(_POLL, deadline - time.monotonic()), move, data)
            if changed:
                raise TimeoutError("the reply is late, and the cluster has another leader")
        return self._within(_MOMENT, move, data)  # the reply may have arrived while another thread held the GIL

    def _within(self, timeout: float, move: Callable[[memoryview], int], data: memoryview) -> int:
        if (current := self._socket.gettimeout()) != timeout:
            if current == 0:
                self._socket.setblocking(True)  # eventlet's TLS sockets do not infer that from a timeout
            self._socket.settimeout(max(timeout, _MOMENT))
        return move(data)
