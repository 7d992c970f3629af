"""Decides when a client asks for the leader of a cluster, and remembers the answers.

A follower relays every command to the leader, which halves the rate. Times are on the monotonic clock.
"""

import math
import os
import time
from collections.abc import Callable
from random import SystemRandom

from ._connection import Role
from ._servers import Server

_FIRST_PAUSE, _MAX_PAUSE = 1.0, 60.0  # seconds between searches that find no leader
_QUESTION_INTERVAL = 1.0  # seconds between questions about late replies
_random = SystemRandom()  # an application may give the default generator the same seed in every process


class LeaderFinder:
    """Several pools may share one, if their URLs have the same hosts and credentials. Like them, it holds no lock."""

    def __init__(self) -> None:
        self.leader: Server | None = None  # it may be outdated, so each new connection asks again
        self.steps_done: set[object] = set()  # by an unfinished search: the hosts and addresses that it has asked
        self._name: bytes | None = None  # of the leader, as told to the latest connection
        self._pause = _FIRST_PAUSE
        self._search_at = -math.inf

        self._turn = _random.getrandbits(16)
        self._asked_at = -math.inf
        self._answer: tuple[bytes | None, float] = None, -math.inf  # the leader's name, and when its question began

    def connected(self, server: Server, role: Role) -> None:
        """Records the role of a new connection's server."""
        if role.leads:
            self.leader = server
            self._pause = _FIRST_PAUSE
            self._start_pause()  # in case this leader fails every command
        elif role.leader is None or role.leader != self._name:
            self.leader = None
            self._pause = _FIRST_PAUSE
            self._search_at = -math.inf
        self._name = role.leader

    def failed(self, server: Server | None) -> None:
        if self.leader == server:
            self.leader = None

    def begin_search(self, role: Role) -> bool:
        """Reports whether the connection to a follower that was told role may search now.

        A new connection does not, so that a script or a forked child never pays for a search. The pause begins with
        the search, so that only one of several concurrent calls waits for a dead host.
        """
        if time.monotonic() < role.told_at + _FIRST_PAUSE:
            return False
        if time.monotonic() < self._search_at:
            return self.leader is not None

        self._start_pause()
        self._pause = min(2 * self._pause, _MAX_PAUSE)
        return True

    def _start_pause(self) -> None:
        self._search_at = time.monotonic() + self._pause  # set it first, because other threads run during the next line
        self._search_at += _random.uniform(0, self._pause / 4)

    def changed_since(self, role: Role, ask: Callable[[int], bytes | None]) -> bool:
        """Reports whether a later answer names another leader than role does.

        ask gets a number that selects the server, and returns the leader's name if it learns one.
        """
        now = time.monotonic()
        if now >= self._asked_at + _QUESTION_INTERVAL:
            self._asked_at = now
            self._answer = None, now
            self._turn += 1
            self._answer = ask(self._turn + os.getpid()), now  # forked processes inherit the same turn

        name, asked_at = self._answer
        return asked_at >= role.told_at and name not in (None, role.leader)
