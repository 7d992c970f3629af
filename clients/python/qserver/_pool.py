"""Connection reuse, failover and retries."""

import os
import random
import re
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, suppress

from ._commands import PING, Command
from ._connection import Connection, Reply, checked
from .errors import AuthenticationFailed, Error, Unavailable
from .url import URL, Address, format_address

MAX_PIPELINE = 500  # the replies must fit in the socket buffers, because they are read only after the last write
_BAD_CERTIFICATE = "the server refused the TLS client certificate"


def pauses() -> Iterator[float]:
    """Yields jittered, growing delays of less than a second."""
    limit = 0.02
    while True:
        yield limit * random.uniform(0.5, 1)
        limit = min(2 * limit, 1)


def refuses_login(error: Exception | str) -> bool:
    """Takes an error, or the reason for a job's failure. Callers get a refused client certificate as an outage, so only the text tells."""
    return isinstance(error, AuthenticationFailed) or str(error).startswith("AuthenticationFailed:") or _BAD_CERTIFICATE in str(error)


def check_login(url: URL, fail: Callable[[Exception], None]) -> None:
    """Calls fail if no host accepts a new connection's credentials."""
    with closing(Pool(url)) as pool:
        for _ in url.hosts:
            [reply] = pool.once([PING])
            if isinstance(reply, Error) and pool.locked_out:
                fail(reply)


def _unavailable(address: Address, cause: OSError) -> Unavailable:
    reason = f"{_BAD_CERTIFICATE}: {cause}" if re.search("ALERT_.*(CERTIFICATE|UNKNOWN_CA)", str(cause)) else cause
    return Unavailable(f"{format_address(address)}: {reason}")


class Pool:
    """Gives each call a connection of its own. It takes no lock, so it also works in signal handlers and after a fork."""

    def __init__(self, url: URL, greeting: bytes = b"") -> None:
        self.url = url
        self._greeting = greeting
        self._idle: list[tuple[int, Connection]] = []
        self._host = 0
        self._refused_logins = 0  # in a row, and so by successive hosts
        self._pid = os.getpid()

    def once(self, commands: Sequence[Command], wait: float = 0) -> list[Reply | Error]:
        """Returns a reply or an error for each command. If the host is unavailable, the next call uses the next one."""
        if self._pid != os.getpid():
            self.close()
            self._pid = os.getpid()
        try:
            host, connection = self._idle.pop()
        except IndexError:
            host, connection = self._host, None
        replies: list[Reply | Error] = []
        healthy = False
        try:
            connection = connection or Connection(self.url, self.url.hosts[host], self._greeting)
            for reply in connection.exchange(commands, wait):
                replies.append(reply)
            healthy = Unavailable not in map(type, replies)
        except (OSError, Error) as cause:
            error = cause if isinstance(cause, Error) else _unavailable(self.url.hosts[host], cause)
            replies += [error] * (len(commands) - len(replies))
        finally:
            if connection:
                if healthy:
                    self._idle.append((host, connection))
                else:
                    connection.close()
        self._refused_logins = self._refused_logins + 1 if replies and isinstance(replies[0], Error) and refuses_login(replies[0]) else 0
        if not healthy:
            self._host = (host + 1) % len(self.url.hosts)
            self.close()
        return replies

    @property
    def locked_out(self) -> bool:
        """Whether authentication has just failed on every host. Unlike an outage, waiting does not repair that."""
        return self._refused_logins >= len(self.url.hosts)

    def tries(self, wait: float = 0) -> Iterator[None]:
        """Yields before each try, until the retry time has passed and every host has had one."""
        deadline = time.monotonic() + self.url.retry + wait
        for _ in self.url.hosts:
            yield
        for pause in pauses():
            if (left := deadline - time.monotonic()) <= 0:
                return
            time.sleep(min(pause, left))
            yield

    def retrying(self, commands: Sequence[Command]) -> list[Reply | Error]:
        """Like once, but repeats the commands that found the server unavailable."""
        replies: dict[int, Reply | Error] = {}
        pending = list(range(len(commands)))
        for _ in self.tries():
            replies.update(zip(pending, self.once([commands[i] for i in pending])))
            pending = [i for i in pending if isinstance(replies[i], Unavailable)]
            if not pending:
                break
        return list(replies.values())

    def call(self, command: Command) -> Reply:
        return checked(*self.retrying([command]))

    def close(self) -> None:
        with suppress(IndexError):
            while True:
                self._idle.pop()[1].close()
