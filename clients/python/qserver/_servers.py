"""The order in which a call tries the servers. Each address of a host name is a server."""

import re
import socket
from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import Any, NamedTuple

from ._lookup import look_up
from .url import Address

_IP = socket.AF_INET, socket.AF_INET6
_NUMERIC = re.compile(r":|^[\d.]+$")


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
        self._resolved: dict[int, list[Server]] = {}  # the latest successful lookup of each host

    def worked(self, server: Server) -> None:
        self._first_host, self._worked = server.host, server

    def failed(self, server: Server) -> None:
        self._failed = server
        if self._worked in (None, server):
            self._first_host, self._worked = server.host + 1, None

    def may_have_others(self, in_use: Server) -> bool:
        """Reports, without a lookup, whether in_use may have other candidates beside it."""
        return in_use.family in _IP and (len(set(self._hosts)) > 1 or self._shares_name(in_use))

    def _shares_name(self, server: Server) -> bool:
        return len(_one_family(self._resolved.get(server.host, []), server.family)) > 1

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

    def search_order(self) -> list[int]:
        """Returns the hosts, starting with the one that worked last, and ending with the one that failed last."""
        failed = self._failed.host if self._failed else None
        return sorted(range(len(self._hosts)), key=lambda host: (host != self._first_host, host == failed))

    def other(self, late: Server, turn: int, timeout: float) -> Server | None:
        """Returns each server but late in turn, or None if the turn's host has none."""
        hosts = [host for host in range(len(self._hosts)) if host != late.host or self._shares_name(late)]
        if not hosts:
            return None

        lap, position = divmod(turn, len(hosts))
        servers = sorted(each for each in self.candidates(hosts[position], late, timeout) if each.address != late.address)
        return servers[lap % len(servers)] if servers else None

    def candidates(self, host: int, in_use: Server, timeout: float) -> list[Server]:
        """Returns a host's servers to ask about the leader. If its lookup fails or is late, they are the remembered ones."""
        address = self._hosts[host]
        if isinstance(address, str):
            return _resolve(host, address)

        name, port = address
        with suppress(OSError, UnicodeError):  # the latter is for a malformed address
            ips = [name] if _NUMERIC.search(name) else look_up(name, timeout)
            if found := [server for ip in dict.fromkeys(ips) for server in _resolve(host, (ip, port))]:
                self._resolved[host] = found
        return sorted(_one_family(self._resolved.get(host, []), in_use.family), key=lambda server: server == self._failed)

    def resolve(self, host: int) -> list[Server]:
        self._resolved[host] = servers = _resolve(host, self._hosts[host])
        return servers


def _one_family(servers: list[Server], preferred: int) -> list[Server]:
    """Filters the addresses of one name, whose IPv4 and IPv6 addresses lead to the same servers."""
    matching = [server for server in servers if server.family == preferred]
    return matching or [server for server in servers if server.family == servers[0].family]


def _resolve(host: int, address: Address) -> list[Server]:
    if isinstance(address, str):
        return [Server(host, socket.AF_UNIX, address)]
    entries = socket.getaddrinfo(*address, 0, socket.SOCK_STREAM)
    return list(dict.fromkeys(Server(host, entry[0], entry[4]) for entry in entries))
