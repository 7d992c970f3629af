"""Asks other servers than a connection's own about the leader, in the caller's thread. Their errors are silent."""

import time
from collections.abc import Iterator
from contextlib import closing, suppress

from ._connection import HURRIED, Connection, Role
from ._leader import LeaderFinder
from ._refusals import Refusals
from ._servers import Server, Servers
from .errors import Error
from .url import URL

_QUESTION_TIME = 1.0  # seconds for all steps of a question about a late reply
_FAILURES = OSError, Error, ValueError  # ValueError stands for a malformed reply


class Search:
    def __init__(self, url: URL, finder: LeaderFinder, servers: Servers, refusals: Refusals) -> None:
        self._url, self._finder, self._servers, self._refusals = url, finder, servers, refusals

    def find_leader(self, follower: Connection, timeout: float) -> Connection | None:
        """Returns a new connection to the leader, or None if it finds none.

        The follower is asked again, because it may have been elected since.
        """
        expected, timeout = self._finder.leader, min(timeout, HURRIED)
        for server in self._servers_to_ask(follower.server, expected, timeout):
            if not (connection := self._connect(server, timeout)):
                continue
            if connection.role and connection.role.leads:
                self._finder.connected(server, connection.role)
                return connection

            connection.close()
            if server == follower.server and connection.role:
                if not connection.role.leader:
                    break
                follower.role = connection.role

        self._finder.failed(expected)
        return None

    def _servers_to_ask(self, follower: Server, expected: Server | None, timeout: float) -> Iterator[Server]:
        """Stops after HURRIED seconds, and leaves the rest to the next search.

        A question follows each lookup however late it is, or a slow resolver would keep every search from asking.
        """
        deadline = time.monotonic() + HURRIED
        done, self._finder.steps_done = self._finder.steps_done, set()
        if expected:
            done -= {expected.host, expected.address}

        for host in self._servers.search_order(expected):
            servers = None
            while host not in done:
                if time.monotonic() >= deadline:
                    self._finder.steps_done = done
                    return

                servers = servers or [each for each in self._servers.current(host, follower, timeout) if each.address not in done]
                if servers:
                    server = servers.pop(servers.index(expected) if expected in servers else 0)
                    done.add(server.address)
                    yield server
                if not servers:
                    done.add(host)

    def _connect(self, server: Server, step: float) -> Connection | None:
        with suppress(*_FAILURES), self._refusals.guard(server):
            connection = Connection(self._url, server, step, step)
            connection.log_in(self._url, step)
            connection.check_version(step)
            connection.ask_role(step)
            return connection
        return None

    def leader_changed(self, late: Server, role: Role, timeout: float) -> bool:
        """Reports whether the cluster has replaced the leader that a late connection was told."""
        return self._finder.changed_since(role, lambda turn: self._ask(late, turn, min(timeout, _QUESTION_TIME)))

    def _ask(self, late: Server, turn: int, timeout: float) -> bytes | None:
        deadline = time.monotonic() + timeout
        step = timeout / 3  # for each of the lookup, TCP, TLS and the first reply
        if not (server := self._servers.other(late, turn, step)):
            return None

        with (
            suppress(*_FAILURES), self._refusals.guard(server),
            closing(Connection(self._url, server, step, step)) as connection,
        ):
            connection.log_in(self._url, deadline - time.monotonic())
            connection.ask_role(deadline - time.monotonic())
            return connection.role.leader if connection.role else None
        return None
