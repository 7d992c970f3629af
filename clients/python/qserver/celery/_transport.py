"""kombu's transport: the broker URL, and waking the consumer's loop."""

import os
import selectors
import socket
import time
import weakref
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from kombu.exceptions import OperationalError
from kombu.transport import virtual

from .._pool import Limits, Pool
from ..client import Client
from ..errors import Unavailable
from ..url import URL
from ._events import EventChannel
from ._options import broker_url
from ._retries import connection_limits

_clients: weakref.WeakValueDictionary[tuple[URL, Limits | None], Client] = weakref.WeakValueDictionary()


class Transport(virtual.Transport):
    Channel = EventChannel
    can_parse_url = True
    driver_type = driver_name = "qserver"
    implements = virtual.Transport.implements.extend(asynchronous=True)
    check_connection = True  # off in workers and beat, which must outlast an outage and so never fail fast

    def __init__(self, client: Any, **kwargs: Any) -> None:
        super().__init__(client, **kwargs)
        self.stopping: Callable[[], bool] = lambda: False
        # Any thread calls it for a part that cannot be repaired.
        self.fail: Callable[[Exception], None] = self._raise_in_loop
        self._error: Exception | None = None
        self._pid = os.getpid()
        self._loop: Any = None
        self._shared: dict[bool, Client] = {}  # by check_connection
        self._calls: deque[Callable[[], None]] = deque()

    @property
    def qserver(self) -> Client:
        """The client, which handles failover itself.

        A worker reuses the connections of tasks that were sent during its imports.
        """
        if client := self._shared.get(self.check_connection):
            return client
        return self._shared.setdefault(self.check_connection, self._find_client())

    def _find_client(self) -> Client:
        """kombu's connections share a client, so that only one waits for a frozen server."""
        url = broker_url(self.client)
        limits = connection_limits(url, self.client) if self.check_connection else None
        client = Client(url)
        client._pool = Pool(url, limits=limits)
        weakref.finalize(client, client._pool.close)
        return _clients.setdefault((url, limits), client)

    def as_uri(self, uri: str, include_password: bool = False, mask: str = "**") -> str:
        return uri if include_password else repr(URL.parse(uri))

    def establish_connection(self) -> Any:
        if self.check_connection:
            try:
                self.qserver.ping()
            except Unavailable as error:
                raise OperationalError(f"cannot connect to qserver: {error}") from error

        self._readable, self._writable = socket.socketpair()
        self._readable.setblocking(False)
        self._writable.setblocking(False)
        return super().establish_connection()

    def close_connection(self, connection: Any) -> None:
        super().close_connection(connection)
        if self._loop and self.owned():
            self._loop.remove(self._readable)
        self._readable.close()
        self._writable.close()
        self._shared.clear()

    def owned(self) -> bool:
        """Reports whether this process created the transport. A forked child must leave its parent's jobs alone."""
        return self._pid == os.getpid()

    def wake(self) -> None:
        with suppress(OSError):  # a full buffer wakes the loop as well
            self._writable.send(b".")

    def call_soon(self, function: Callable[[], None]) -> None:
        """Has the consumer's loop call a function before the next task. Any thread may ask."""
        self._calls.append(function)
        self.wake()

    def run_calls(self) -> bool:
        ran = bool(self._calls)
        while self._calls:
            self._calls.popleft()()
        return ran

    def register_with_event_loop(self, connection: Any, loop: Any) -> None:
        self._loop = loop
        loop.add_reader(self._readable, self._dispatch)

    def drain_events(self, connection: Any, timeout: float | None = None) -> None:
        if self.stopping():  # nothing below blocks now, and a shutdown receiver may be waiting in another greenlet
            time.sleep(0.01)

        start = time.monotonic()
        while not self._dispatch():
            with selectors.DefaultSelector() as selector:
                selector.register(self._readable, selectors.EVENT_READ)
                left = None if timeout is None else max(0, start + timeout - time.monotonic())
                if self.stopping() or not selector.select(left):
                    raise TimeoutError

    def _raise_in_loop(self, error: Exception) -> None:
        self._error = error
        self.wake()

    def _dispatch(self) -> bool:
        with suppress(BlockingIOError):
            self._readable.recv(4096)
        if self._error:
            raise self._error

        ran_calls = self.run_calls()
        delivered = [channel.dispatch(self.stopping) for channel in self.channels]
        return ran_calls or any(delivered)
