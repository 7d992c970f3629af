"""One authenticated connection, and the meaning of error replies."""

import io
import math
import re
import socket
import ssl
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from typing import NamedTuple

from ._servers import Server
from ._stream import Stream
from ._tls import tls_context
from .errors import (
    AuthenticationFailed, BatchAborted, BatchNotFound, Error, PermissionDenied, Refused, TooLarge, Unavailable,
)
from .url import URL, off_limits

Reply = tuple[list[bytes], bytes]  # the words of the first line, and the body
HURRIED = 0.2  # seconds for each step of connecting, while another server remains to be tried
_CODES = {b"HD", b"EN", b"NS", b"NF", b"EX", b"ME", b"END", b"VERSION", b"STORED"}


def checked(reply: Reply | Error) -> Reply:
    if isinstance(reply, Error):
        raise reply
    return reply


class NoAnswer(TimeoutError):
    """A new connection timed out before the server's first reply, or before it told its version or role."""


class Role(NamedTuple):
    """What a node of a cluster says about itself."""

    leads: bool
    leader: bytes | None  # an opaque name, or None if the node knows no leader
    told_at: float  # on the monotonic clock


class Connection:
    def __init__(self, url: URL, server: Server, connect_timeout: float, probe_timeout: float) -> None:
        self.server = server
        self.role: Role | None = None  # None if the server has no cluster, or was not asked
        self.greeted = False
        self.leased_until = -math.inf  # the end of the lease that its last get asked for, on the monotonic clock
        self._unsent: bytes | None = None  # what begin_exchange has left to write. None if no exchange has begun
        try:
            with ExitStack() as undo:
                self._socket = undo.enter_context(_dial(url, server, connect_timeout))
                self.stream = Stream(self._socket)
                self._reader = undo.enter_context(io.BufferedReader(self.stream))
                # Probe before the login, which a server without users would store as a message.
                # qserver answers an unknown stats group with END, and memcached with ERROR.
                [self._probed] = self.exchange([b"stats qserver\r\n"], probe_timeout)
                undo.pop_all()
        except TimeoutError as error:
            raise NoAnswer(str(error)) from error

    def log_in(self, url: URL, timeout: float) -> None:
        with self._closed_on_failure():
            reply = self._probed
            if isinstance(reply, AuthenticationFailed) and url.user:
                login = f"{url.user} {url.password}".encode()
                [reply] = self.exchange([b"set login 0 0 %d\r\n%b\r\n" % (len(login), login)], timeout)
            checked(reply)

    def check_version(self, timeout: float) -> None:
        """Refuses a server older than 2.0. Any other reply passes, because a proxy may give its own."""
        with self._asking(b"version\r\n", timeout):
            if old := re.match(rb"VERSION (1\.\d+)\.", self._read_line()):
                raise Refused(
                    f"the server runs qserver {old[1].decode()}, but this package needs 2.0 or later: "
                    "upgrade the server first, as docs/upgrading.md describes"
                )

    def ask_role(self, timeout: float) -> None:
        """Sets role. Call it before any queue command: a follower that has relayed a command also relays stats."""
        stats: dict[bytes, bytes] = {}
        with self._asking(b"stats\r\n", timeout):
            while (line := self._read_line()).startswith(b"STAT "):  # an error ends the reply too
                name, _, value = line.removeprefix(b"STAT ").partition(b" ")
                stats[name] = value

        if role := stats.get(b"cluster_role"):
            self.role = Role(role == b"leader", stats.get(b"cluster_leader"), time.monotonic())

    @contextmanager
    def _asking(self, command: bytes, timeout: float) -> Iterator[None]:
        """Sends a command of the handshake, whose reply the block reads."""
        with self._closed_on_failure():
            try:
                self.stream.timeout = timeout
                self._write([command])
                yield
            except TimeoutError as error:
                raise NoAnswer(str(error)) from error

    @contextmanager
    def _closed_on_failure(self) -> Iterator[None]:
        try:
            yield
        except BaseException:
            self.close()
            raise

    def exchange(self, commands: Sequence[bytes], timeout: float, wait: float = 0) -> Iterator[Reply | Error]:
        """Pipelines commands and yields their replies. Raises OSError if the connection breaks."""
        self.stream.timeout, self.stream.wait = timeout, wait
        self._write(commands)
        for _ in commands:
            yield self._read()

    def begin_exchange(self, commands: Sequence[bytes]) -> bool:
        """Writes without blocking, and reports whether that is complete. end_exchange or exchange must follow."""
        self._unsent = self.stream.send_ahead(b"".join(commands))
        return not self._unsent

    def collect_replies(self, count: int) -> bool:
        """Reads ahead without blocking, and reports whether more of the count lines are still to come."""
        try:
            while self.stream.ahead.count(b"\n") < count:
                if not self.stream.read_ahead():
                    break
        except (BlockingIOError, ssl.SSLWantReadError):
            return True
        except OSError:
            pass  # exchange finds the connection broken too
        return False

    def end_exchange(self, count: int) -> list[Reply] | None:
        """Returns the count collected replies. If one is missing or an error, it leaves them all to exchange."""
        *lines, rest = bytes(self.stream.ahead).split(b"\r\n")
        replies = [(words, b"") for line in lines if (words := line.split(b" "))[0] in _CODES]
        if rest or not len(replies) == len(lines) == count:
            return None

        self.stream.ahead.clear()
        self._unsent = None
        return replies

    def fileno(self) -> int:
        return self._socket.fileno()

    def _write(self, commands: Sequence[bytes]) -> None:
        unsent, self._unsent = self._unsent, None
        with suppress(ConnectionError, ssl.SSLEOFError):  # the server may have sent its reason before it disconnected
            self.stream.send(b"".join(commands) if unsent is None else unsent)

    def _read_line(self) -> bytes:
        line = self._reader.readline(1 << 16)
        if not line.endswith(b"\r\n"):
            raise ConnectionError("the server closed the connection")
        return line[:-2]

    def _read(self) -> Reply | Error:
        line = self._read_line()
        words = line.split(b" ")
        if words[0] == b"VA":
            body = self._reader.read(int(words[1]))
            if self._reader.read(2) != b"\r\n":
                raise ConnectionError("the server closed the connection during a message")
            return words, body
        return (words, b"") if words[0] in _CODES else _error(line.decode(errors="replace"))

    def close(self) -> None:
        self._reader.close()
        self._socket.close()


def _error(line: str) -> Error:
    kind, _, text = line.partition(" ")
    if kind == "SERVER_ERROR":
        if text.startswith("object too large"):
            return TooLarge("the message is too large for the server's -max-item-size")
        return Refused(text) if text.startswith("out of memory") else Unavailable(text)

    if line == "ERROR":
        return Refused("the server is not qserver; a cache such as memcached would lose the jobs")
    if kind != "CLIENT_ERROR":
        raise ConnectionError(f"unexpected reply {line[:80]!r}; is this qserver's memcached port?")

    if text.startswith("flush_all not allowed"):
        return PermissionDenied("a purge requires -allow-flush-all or, on a server with users, the maintain permission")
    if text.startswith("no such batch"):
        return BatchNotFound(text)
    if text.startswith("batch aborted"):
        return BatchAborted(text)
    if text.startswith(("unauthenticated", "bad authentication")):
        return AuthenticationFailed("authentication failed: the user name or password is wrong or missing")
    if text.startswith("batch canceled in part") or "lacks the right" in text or "not allowed" in text:
        return PermissionDenied(f"permission denied: {text}")
    return Refused(text)


def _dial(url: URL, server: Server, timeout: float) -> socket.socket:
    host = url.hosts[server.host]
    if host in off_limits:
        raise RuntimeError(
            "a test cannot use the inherited QSERVER_URL: create the test server before the application's clients"
        )

    context = tls_context(url) if url.tls and not isinstance(host, str) else None

    plain = socket.socket(server.family)
    try:
        plain.settimeout(timeout)
        plain.connect(server.address)
        if not isinstance(host, str):
            plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        # A trailing dot is only for DNS: SNI forbids it, and certificates omit it.
        return context.wrap_socket(plain, server_hostname=host[0].removesuffix(".")) if context else plain
    except BaseException as error:
        plain.close()
        if isinstance(error, ssl.SSLCertVerificationError):
            raise AuthenticationFailed(
                f"the TLS certificate of {host[0]} is not trusted: {error.verify_message}"
            ) from error
        raise
