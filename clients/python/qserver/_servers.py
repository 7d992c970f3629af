"""The order in which a call tries the servers. Each address of a host name is a server."""

import socket
from collections.abc import Iterator, Sequence
from typing import Any, NamedTuple

from .url import Address


class Server(NamedTuple):
    host: int  # the position in the URL
    family: int
    address: Any  # in the family's form


class Servers:
    def __init__(self, hosts: Sequence[Address]) -> None:
        self._hosts = hosts
        self._first_host = 0
        self._worked: Server | None = None
        self._failed: Server | None = None

    def worked(self, server: Server) -> None:
        self._first_host, self._worked = server.host, server

    def failed(self, server: Server) -> None:
        self._failed = server
        if self._worked in (None, server):
            self._first_host, self._worked = server.host + 1, None

    def round(self, tried: Server | None, slow: list[Server]) -> Iterator[tuple[int, Server | OSError, bool]]:
        """Yields a host, one of its servers or the resolver's error, and whether to hurry because another candidate
        remains.

        The servers that the caller appends to slow come again at the end, unhurried.
        """
        hosts = [(self._first_host + i) % len(self._hosts) for i in range(len(self._hosts))]
        for host in hosts:
            try:
                servers = [server for server in self._resolve(host) if server != tried]
            except OSError as error:
                yield host, error, False
                continue

            servers.sort(key=lambda server: (server != self._worked, server == self._failed))
            for server in servers:
                yield host, server, bool(slow) or host != hosts[-1] or server != servers[-1]

        for server in slow:
            yield server.host, server, False

    def _resolve(self, host: int) -> list[Server]:
        if isinstance(address := self._hosts[host], str):
            return [Server(host, socket.AF_UNIX, address)]
        entries = socket.getaddrinfo(*address, 0, socket.SOCK_STREAM)
        return list(dict.fromkeys(Server(host, entry[0], entry[4]) for entry in entries))
