"""The order in which a call tries the servers. Each address of a host name is a server."""

import os
import socket
from collections.abc import Iterator, Sequence
from typing import Any, NamedTuple

from . import _lookup
from .url import Address

_IP = socket.AF_INET, socket.AF_INET6
_LOOKUP_TIME = 0.2  # seconds after which remembered addresses are used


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
        self._worked_in: int | None = None  # a process ID

    def worked(self, server: Server) -> None:
        self._first_host, self._worked, self._worked_in = server.host, server, os.getpid()

    def failed(self, server: Server) -> None:
        self._failed = server
        if self._worked in (None, server):
            self._first_host, self._worked = server.host + 1, None

    def may_have_others(self, in_use: Server) -> bool:
        """Reports, without a lookup, whether in_use may have other candidates beside it."""
        return in_use.family in _IP and (len(set(self._hosts)) > 1 or self._shares_name(in_use))

    def _shares_name(self, server: Server) -> bool:
        return len(self._candidates(server.host, server)) > 1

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

    def search_order(self, leader: Server | None) -> list[int]:
        """Returns the hosts: first the leader's, then the one that worked last, and at the end the one that failed last."""
        first, failed = leader.host if leader else None, self._failed.host if self._failed else None
        return sorted(range(len(self._hosts)), key=lambda host: (host != first, host != self._first_host, host == failed))

    def current(self, host: int, in_use: Server, timeout: float) -> list[Server]:
        """Returns a host's servers to ask about the leader. If its lookup fails or is late, they are the remembered ones."""
        self.refresh(host, min(timeout, _LOOKUP_TIME))
        return self._candidates(host, in_use)

    def other(self, late: Server, turn: int, timeout: float) -> Server | None:
        """Returns each server but late in turn, or None if the turn's host has none."""
        hosts = [host for host in range(len(self._hosts)) if host != late.host or self._shares_name(late)]
        if not hosts:
            return None

        lap, position = divmod(turn, len(hosts))
        servers = sorted(server for server in self.current(hosts[position], late, timeout) if server.address != late.address)
        return servers[lap % len(servers)] if servers else None

    def refresh(self, host: int, timeout: float) -> None:
        if not isinstance(address := self._hosts[host], str):
            _lookup.refresh(address, timeout)

    def resolve(self, host: int) -> list[Server]:
        """Returns a host's servers for a new connection. If its lookup fails or is late, they are the remembered ones.

        A first call waits for the lookup, so that a script or a forked child starts no thread.
        """
        address, known = self._hosts[host], self._remembered(host)
        if known and self._worked_in == os.getpid():
            self.refresh(host, _LOOKUP_TIME)
        elif not isinstance(address, str):
            try:
                _lookup.look_up(address)
            except OSError:
                if not known:
                    raise
        return self._remembered(host)

    def _candidates(self, host: int, in_use: Server) -> list[Server]:
        return sorted(_one_family(self._remembered(host), in_use.family), key=lambda server: server == self._failed)

    def _remembered(self, host: int) -> list[Server]:
        if isinstance(address := self._hosts[host], str):
            return [Server(host, socket.AF_UNIX, address)]
        return [Server(host, *entry) for entry in _lookup.remembered.get(address, [])]


def _one_family(servers: list[Server], preferred: int) -> list[Server]:
    """Filters the addresses of one name, whose IPv4 and IPv6 addresses lead to the same servers."""
    matching = [server for server in servers if server.family == preferred]
    return matching or [server for server in servers if server.family == servers[0].family]
