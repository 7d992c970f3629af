"""Server URLs. Errors quote only option names, because in a malformed URL any other part can be the password."""

import os
import re
from typing import Any, NamedTuple
from urllib.parse import quote, unquote

from ._commands import MAX_KEY, word
from ._privacy import private

Address = tuple[str, int] | str  # host and port, or the path of a Unix socket

defaults_used: set[str] = set()  # lets qserver.testing notice a client that was created before its server
off_limits: list[Address] = []  # the hosts that the environment had selected before each open server of qserver.testing


class URL(NamedTuple):
    """A parsed qserver://[user:password@]host[:port][,host…][?option=value&…]."""

    hosts: tuple[Address, ...]
    user: str | None = None
    password: str | None = None
    tls: bool = False
    ca: str | None = None
    cert: str | None = None
    key: str | None = None
    timeout: float = 10
    retry: float = 15

    @classmethod
    @private
    def parse(cls, text: str | None = None) -> "URL":
        """Parses text, which defaults to QSERVER_URL and then to the local server."""
        if not text:
            defaults_used.add(text := os.environ.get("QSERVER_URL") or "127.0.0.1")

        text = text.strip()  # a secret from a file often ends in a line break
        if text.startswith(("'", '"')):
            raise ValueError("invalid qserver URL: expected no quotes around it")
        if text.startswith("/"):
            return cls((text,))

        rest = re.sub(r"^\w+://", "", text)
        if re.match(r"(?s)[^/?]*(?!/?\?(ca|cert|key|timeout|retry|prefix)=)[/?].*@", rest):
            raise ValueError("invalid qserver URL: percent-encode any / or ? in the password, as %2F or %3F")
        if re.match(r"[^?]*/[^?]", rest):
            raise ValueError("invalid qserver URL: a path such as /0 is not allowed")

        match = re.fullmatch(r"(?:(qservers?)://)?(?:([^:/?]+):([^/?]+)@)?([^/?@]+)/?(?:\?(.*))?", text)
        if not match:
            raise ValueError(
                "invalid qserver URL: expected qserver[s]://[user:password@]host[:port][,host...][?option=value]"
            )

        scheme, user, password, hosts, query = match.groups()
        options = dict(_option(pair) for pair in (query or "").split("&") if pair)
        if "key" in options and "cert" not in options:
            raise ValueError("invalid qserver URL: key requires cert")

        tls = scheme == "qservers" or "ca" in options or "cert" in options
        prefix = options.pop("prefix", "")
        addresses = tuple(_address(host.strip()) for host in hosts.rstrip().removesuffix(",").split(","))
        url = cls(addresses, user and unquote(user), password and unquote(password), tls, **options)
        return _Prefixed.of(url, prefix) if prefix else url

    # Programs unpack this tuple, so this is not a field.
    @property
    def prefix(self) -> str:
        """The text that precedes every queue name on the server. It is empty by default."""
        return self._prefix if isinstance(self, _Prefixed) else ""

    def stored_name(self, queue: str) -> str:
        """Returns a queue's name on the server. Client and Worker call this themselves."""
        word("queue name", queue)
        if not (prefix := self.prefix):
            return queue

        # The server reads {mail} as mail, but not after a prefix.
        if len(queue) > 2 and queue[0] == "{" and queue[-1] == "}":
            queue = queue[1:-1]
        if len(queue.encode()) > (room := MAX_KEY - len(prefix)):
            raise ValueError(f"invalid queue name {queue!r}: expected at most {room} bytes after the prefix {prefix}")
        return prefix + queue

    def __repr__(self) -> str:
        login = f"{quote(self.user)}:**@" if self.user else ""
        query = f"?prefix={self.prefix}" if self.prefix else ""
        return f"{'qservers' if self.tls else 'qserver'}://{login}{','.join(map(format_address, self.hosts))}{query}"

    def __sentry_repr__(self) -> str:
        """Sentry would otherwise record a tuple's items, including the password."""
        return repr(self)


class _Prefixed(URL):
    """A URL with a prefix, which copies keep and comparisons include."""

    _prefix: str

    @classmethod
    def of(cls, url: URL, prefix: str) -> "_Prefixed":
        prefixed = cls(*url)
        prefixed._prefix = prefix
        return prefixed

    def _replace(self, /, **changes: Any) -> "_Prefixed":
        return self.of(super()._replace(**changes), self._prefix)

    def __replace__(self, /, **changes: Any) -> "_Prefixed":
        return self._replace(**changes)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, URL) and (*self, self.prefix) == (*other, other.prefix)

    def __ne__(self, other: object) -> bool:
        return not self == other

    def __hash__(self) -> int:
        return hash((*self, self.prefix))


def format_address(address: Address) -> str:
    if isinstance(address, str):
        return address
    host, port = address
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def _address(text: str) -> Address:
    if text.lower().startswith("%2f"):
        return unquote(text)
    match = re.fullmatch(r"(?:\[([\w:.%]+)\]|([\w.-]+))(?::([0-9]{1,5}))?", text)
    if not match or not 0 < (port := int(match[3] or 11211)) < 65536:
        raise ValueError("invalid qserver URL: bad host or port")
    return unquote(match[1] or match[2]), port


def _option(pair: str) -> tuple[str, Any]:
    name, _, value = map(unquote, pair.partition("="))
    if name == "prefix":
        if not re.fullmatch(r"[A-Za-z0-9._:-]{1,100}", value):
            raise ValueError(
                "invalid qserver URL: bad prefix: expected 1 to 100 ASCII letters, digits or the characters . _ - :"
            )
        return name, value

    if name in ("ca", "cert", "key"):
        if value:
            return name, value
    elif name not in ("timeout", "retry"):
        raise ValueError(
            f"invalid qserver URL: unknown option {name}; expected ca, cert, key, timeout, retry or prefix"
        )
    elif re.fullmatch(r"[0-9]{1,9}(\.[0-9]+)?", value) and (float(value) or name == "retry"):
        return name, float(value)
    raise ValueError(f"invalid qserver URL: bad value for {name}")
