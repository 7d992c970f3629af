"""Decides when a client searches for the leader of a cluster, and remembers the result.

A follower relays every command to the leader, which halves the rate. A change of leader closes every connection, also
those through followers, so a result is valid until the next failure.
"""

import itertools
import time
from random import SystemRandom
from typing import NamedTuple

from ._search import Miss, Search
from ._servers import Server, Servers
from .url import URL

_TRIPS = 100  # successful round trips before each search, so that a short-lived program makes none
_MAX_DELAY = 2.0  # seconds before the first search, so that clients do not all search at once
_MAX_MOVE_DELAY = 1.0  # seconds, so that connections do not all move at once
_FIRST_PAUSE, _MAX_PAUSE = 1.0, 60.0  # seconds after a search that found no leader
_random = SystemRandom()  # an application may give the default generator the same seed in every process


class Leader(NamedTuple):
    server: Server
    found_at: float  # on the monotonic clock

    def move_time(self) -> float:
        """Draws the time at which a connection to another server moves."""
        return self.found_at + _random.uniform(0, _MAX_MOVE_DELAY)


class _Period:
    """The time between two failures. A search reports to its own period, so nobody sees a result that is stale."""

    def __init__(self) -> None:
        self.trips = itertools.count(1)  # unlike an integer, it gives each number to only one thread
        self.leader: Leader | None = None
        self.search: Search | None = None
        self._due: float | None = None
        self._pause = _FIRST_PAUSE

    def schedule(self, url: URL, in_use: Server) -> None:
        if self._due is None:
            self._due = time.monotonic() + _random.uniform(0, _MAX_DELAY)
        self.search = Search(url, in_use, self._record)
        self.search.start(self._due)

    def _record(self, result: Server | Miss) -> None:
        if isinstance(result, Server):
            self.leader = Leader(result, time.monotonic())
        elif result is Miss.NO_LEADER:
            self._due = time.monotonic() + self._pause
            self._pause = min(2 * self._pause, _MAX_PAUSE)
            self.trips = itertools.count(1)
        elif result is Miss.NOT_BEGUN:  # the next round trip schedules it again, for the same time
            self.trips = itertools.count(_TRIPS)


class LeaderFinder:
    """Several pools may share one, if their URLs have the same hosts and credentials. Like them, it holds no lock."""

    def __init__(self, url: URL) -> None:
        self._url = url
        self._period = _Period()

    @property
    def leader(self) -> Leader | None:
        return self._period.leader

    def worked(self, server: Server, servers: Servers) -> None:
        """Counts a successful round trip to server, which is one of servers."""
        period = self._period
        if next(period.trips) == _TRIPS and servers.may_have_others(server):
            period.schedule(self._url, server)

    def reset(self) -> None:
        """Ends the search, forgets the leader, and counts from zero. Each failure of a connection must cause this."""
        ended, self._period = self._period, _Period()
        if ended.search:
            ended.search.stop()
