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
        self._resolved: list[Server] = []  # by the latest lookup

    def worked(self, server: Server) -> None:
        self._first_host, self._worked = server.host, server

    def failed(self, server: Server) -> None:
        self._failed = server
        if self._worked in (None, server):
            self._first_host, self._worked = server.host + 1, None

    def may_have_others(self, in_use: Server) -> bool:
        """Reports, without a lookup, whether in_use may have other candidates beside it."""
        return len(set(self._hosts)) > 1 or len(_one_family(self._resolved, in_use.family)) > 1

    def round(
        self, tried: Server | None, slow: list[Server], leader: Server | None,
    ) -> Iterator[tuple[int, Server | OSError, bool]]:
        """Yields a host, one of its servers or the resolver's error, and whether to hurry because another candidate
        remains.

        The leader comes first. The servers that the caller appends to slow come again at the end, unhurried.
        """
        first_host = leader.host if leader else self._first_host
        hosts = [(first_host + i) % len(self._hosts) for i in range(len(self._hosts))]
        for host in hosts:
            try:
                servers = [server for server in self.resolve(host) if server != tried]
            except OSError as error:
                yield host, error, False
                continue

            servers.sort(key=lambda server: (server != leader, server != self._worked, server == self._failed))
            for server in servers:
                yield host, server, bool(slow) or host != hosts[-1] or server != servers[-1]

        for server in slow:
            yield server.host, server, False

    def resolve(self, host: int) -> list[Server]:
        self._resolved = servers = _resolve(host, self._hosts[host])
        return servers


def candidates(host: int, address: Address, in_use: Server) -> list[Server]:
    """Resolves a host, and returns those of its servers that a search asks."""
    return _one_family(_resolve(host, address), in_use.family)


def _one_family(servers: list[Server], preferred: int) -> list[Server]:
    """Filters the addresses of one name, whose IPv4 and IPv6 addresses lead to the same servers."""
    matching = [server for server in servers if server.family == preferred]
    return matching or [server for server in servers if server.family == servers[0].family]


def _resolve(host: int, address: Address) -> list[Server]:
    if isinstance(address, str):
        return [Server(host, socket.AF_UNIX, address)]
    entries = socket.getaddrinfo(*address, 0, socket.SOCK_STREAM)
    return list(dict.fromkeys(Server(host, entry[0], entry[4]) for entry in entries))
