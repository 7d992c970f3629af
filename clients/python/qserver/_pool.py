"""Connection reuse, failover, retries, and moving to the leader."""

import math
import os
import random
import re
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from contextvars import ContextVar
from enum import Enum, auto
from functools import partial
from typing import NamedTuple

from ._commands import PING
from ._connection import HURRIED, Connection, NoAnswer, Reply, checked
from ._leader import LeaderFinder
from ._refusals import Refusals
from ._search import Search
from ._servers import Server, Servers
from ._slots import Slots
from .errors import (
    AuthenticationFailed, BatchAborted, BatchNotFound, Error, NotStored, OutcomeUnknown, Refused, Unavailable,
)
from .url import URL, Address, format_address

MAX_PIPELINE = 500  # the replies must fit in the socket buffers, because they are read only after the last write
_BAD_CERTIFICATE = "the server refused the TLS client certificate"
MAX_CONNECTIONS = 64
_REFUSAL_DELAY = 1  # seconds for which the server holds back its reply to a wrong login
NOT_SENT = "nothing was sent"  # starts the error of a call that got no connection
BUSY = f"{NOT_SENT}, because all {MAX_CONNECTIONS} connections stayed busy"
_NOT_EXECUTED = "no leader", "read-only"  # other server errors leave the outcome open


class Limits(NamedTuple):
    """How long a call may take, in seconds."""

    retry: float
    timeout: float
    connect_timeout: float
    pauses: tuple[float, ...] | None = None  # before each further round. None is any number of rounds


class Resend(Enum):
    """Which commands go to the next server if one is unavailable."""

    UNANSWERED = auto()
    ALL = auto()  # if the first is unanswered, and otherwise none: they must share a connection
    NOT_EXECUTED = auto()  # one that may have been executed gets OutcomeUnknown


call_limits: ContextVar[Limits | None] = ContextVar("qserver_limits", default=None)


@contextmanager
def limited(limits: Limits | None) -> Iterator[None]:
    """Overrides the pools' limits for the calls in the block."""
    token = call_limits.set(limits)
    try:
        yield
    finally:
        call_limits.reset(token)


def pauses() -> Iterator[float]:
    """Yields jittered, growing delays of less than a second."""
    limit = 0.02
    while True:
        yield limit * random.uniform(0.5, 1)
        limit = min(2 * limit, 1)


def refuses_login(error: Exception | str) -> bool:
    """Takes an error, or the reason for a job's failure.

    Callers get a refused client certificate, and a refusal after a lost reply, as an outage, so only the text tells.
    """
    return (
        isinstance(error, AuthenticationFailed)
        or "AuthenticationFailed:" in str(error)
        or _BAD_CERTIFICATE in str(error)
    )


def check_login(url: URL, fail: Callable[[Exception], None]) -> None:
    """Calls fail if no host accepts a new connection's credentials."""
    with closing(Pool(url)) as pool:
        [reply] = pool.once([PING])
        if isinstance(reply, Error) and pool.locked_out:
            fail(reply)


def _unavailable(address: Address, cause: OSError) -> Unavailable:
    reason = f"{_BAD_CERTIFICATE}: {cause}" if re.search("ALERT_.*(CERTIFICATE|UNKNOWN_CA)", str(cause)) else cause
    return Unavailable(f"{format_address(address)}: {reason}")


class Call:
    """Commands and their latest replies."""

    def __init__(self, commands: Sequence[bytes], wait: float, resend: Resend, limits: Limits, lease: float) -> None:
        self.commands, self.wait, self.resend, self.limits = commands, wait, resend, limits
        self.lease = lease  # of its gets, or 0 if it has none
        self.replies: dict[int, Reply | Error] = {}
        self.pending = list(range(len(commands)))
        self.connected = False  # it has had a connection, so a server may have received the commands
        self.interrupted = False  # a try has ended without telling whether a command was executed
        self.repeated_by_caller = False  # see Pool.once
        self.borrowed: Connection | None = None  # see Pool.borrow

    def record(self, replies: Sequence[Reply | Error]) -> None:
        """Takes a reply for each pending command."""
        self.replies.update(zip(self.pending, replies))
        if self.resend is not Resend.ALL:
            self.pending = [i for i in self.pending if type(self.replies[i]) is Unavailable]
        elif type(replies[0]) is not Unavailable:
            self.pending = []

    def fail(self, error: Error) -> None:
        """Takes the error of a new connection. Its refusal says nothing about the effect of an earlier try."""
        may_have_run = self.interrupted and self.resend is not Resend.NOT_EXECUTED
        if isinstance(error, Refused) and may_have_run and not self.repeated_by_caller:
            error = _refused_resend(error)
        self.record([error] * len(self.pending))


class Enqueues(Call):
    """Commands that store jobs. The refusal of a resend leaves open whether an earlier try has stored the job."""

    def __init__(self, commands: Sequence[bytes], limits: Limits) -> None:
        super().__init__(commands, 0, Resend.UNANSWERED, limits, 0)

    def record(self, replies: Sequence[Reply | Error]) -> None:
        super().record(list(map(_unknown_if_refused, replies)) if self.interrupted else replies)


class Pool:
    """Gives each call a connection of its own.

    It holds no lock, so it also works in signal handlers and after a fork.
    """

    def __init__(
        self, url: URL, greeting: bytes = b"", limits: Limits | None = None, finder: LeaderFinder | None = None,
    ) -> None:
        """finder is that of another pool, with which this one then shares what it learns about the leader."""
        self.url = url
        self.finder = finder or LeaderFinder()
        self.limits = limits or Limits(url.retry, url.timeout, url.timeout)
        # Every host has just refused, at least one of them the credentials. Unlike an outage, waiting does not repair that.
        self.locked_out = False
        self._greeting = greeting
        self._servers = Servers(url.hosts)
        self._refusals = Refusals()
        self._search = Search(url, self.finder, self._servers, self._refusals)
        self._idle: list[Connection] = []
        self._slots = Slots(MAX_CONNECTIONS)
        self._pid = os.getpid()

    def once(
        self, commands: Sequence[bytes], wait: float = 0, resend: Resend = Resend.UNANSWERED, lease: float = 0,
    ) -> list[Reply | Error]:
        """Returns a reply or an error for each command, after at most one round through the servers.

        It serves workers, which repeat commands themselves, and so need a refusal as it is, even after a lost reply.
        If the commands reserve jobs, lease is the one that they ask for.
        """
        call = Call(commands, wait, resend, self.limits._replace(pauses=()), lease)
        call.repeated_by_caller = True
        return self.run(call)

    def retrying(
        self, commands: Sequence[bytes], wait: float = 0, resend: Resend = Resend.UNANSWERED, lease: float = 0,
    ) -> list[Reply | Error]:
        """Like once, but adds rounds until the retry time has passed."""
        return self.run(Call(commands, wait, resend, call_limits.get() or self.limits, lease))

    def store(self, commands: Sequence[bytes]) -> list[Reply | Error]:
        """Like retrying, for enqueues."""
        return self.run(Enqueues(commands, call_limits.get() or self.limits))

    def call(self, command: bytes) -> Reply:
        return checked(*self.retrying([command]))

    def call_noting_resend(self, command: bytes) -> tuple[Reply, bool]:
        """Like call, but also reports whether an earlier try may have executed the command."""
        call = Call([command], 0, Resend.UNANSWERED, call_limits.get() or self.limits, 0)
        reply = checked(*self.run(call))
        return reply, call.interrupted

    def close(self) -> None:
        """Closes the idle connections. The pool remains usable."""
        while connection := self._take_idle():
            connection.close()

    def _take_idle(self) -> Connection | None:
        try:
            return self._idle.pop()
        except IndexError:
            return None

    def _take_for(self, call: Call) -> Connection | None:
        """An enqueue gets no connection that the server has closed, because that try would count as interrupted."""
        while (connection := self._take_idle()) and isinstance(call, Enqueues) and not connection.stream.is_quiet():
            connection.close()
        return connection

    def borrow(self, call: Call) -> Connection | None:
        """Gives call a slot and an idle connection, on which it may begin its exchange. It never blocks.

        Unless it returns None, give_back or run must follow. A follower is left to run, which looks for the leader.
        """
        if self._pid == os.getpid() and self._slots.acquire(call, 0) and (connection := self._take_for(call)):
            if not _may_move(connection, call):
                call.borrowed = connection
                return connection
            self._idle.append(connection)

        self.release(call)
        return None

    def give_back(self, call: Call, connection: Connection) -> None:
        """Ends a call that has got all its replies on its borrowed connection."""
        self._servers.worked(connection.server)
        self._idle.append(connection)
        self.release(call)

    def release(self, call: Call) -> None:
        """Frees the slot that call may have."""
        self._slots.release(call)

    def run(self, call: Call) -> list[Reply | Error]:
        """Returns a reply or an error for each command, after as many rounds as the call's limits allow."""
        if self._pid != os.getpid():
            self.close()
            self._slots, self._pid = Slots(MAX_CONNECTIONS), os.getpid()

        slots, limits = self._slots, call.limits
        deadline = time.monotonic() + limits.retry + call.wait
        try:
            # A waiting get takes no slot: it would hold up enqueues, acks, and the gets of other queues.
            if not call.wait and not call.borrowed:
                retry = limits.retry if limits.pauses is None else 0
                if not slots.acquire(call, max(retry, limits.timeout)):
                    return [Unavailable(BUSY)] * len(call.commands)

            refused: dict[int, Error] = {}
            self._round(call, call.borrowed or self._take_for(call), math.inf, refused)
            delays = pauses() if limits.pauses is None else iter(limits.pauses)
            while call.pending and (left := deadline - time.monotonic()) > 0:
                pause = next(delays, None)
                if pause is None:
                    break
                time.sleep(min(pause, left))
                self._round(call, self._take_for(call), deadline, refused)
        finally:
            slots.release(call)

        if call.pending and not call.connected:
            call.fail(Unavailable(f"{NOT_SENT}: {call.replies[0]}"))
        return list(call.replies.values())

    def _round(self, call: Call, idle: Connection | None, deadline: float, refused: dict[int, Error]) -> None:
        """Tries each server until no command is pending. After the deadline, the first failure ends the round.

        refused collects the refusals of all the call's rounds, because the last may not reach the host that refuses.
        """
        tried = None
        if idle:
            was_open = self._send_by_leader(call, idle)
            tried = idle.server if was_open else None
        if not call.pending:
            return

        reached = tried is not None
        slow: list[Server] = []
        refusals: dict[int, Error] = {}  # of the login, a certificate or a wrong server, by host
        for host, server, hurried in self._servers.round(tried, slow, self.finder.leader):
            try:
                if isinstance(server, OSError):
                    raise server
                if not (connection := self._connect(server, call.limits, hurried)):
                    slow.append(server)
                    continue
            except (OSError, Error) as cause:
                cause.__traceback__ = None  # error trackers would record the password from its frames' variables
                error = cause if isinstance(cause, Error) else _unavailable(self.url.hosts[host], cause)
                if refuses_login(error):
                    refusals[host] = error
                elif isinstance(error, Refused):  # the server is too old, or is not qserver
                    refusals.setdefault(host, Refused(f"{format_address(self.url.hosts[host])}: {error}"))
                elif isinstance(cause, Error) or not reached:  # a server's own reason says more
                    call.fail(error)
                    reached = reached or isinstance(cause, Error)
            else:
                reached = True
                self._send(call, connection)

            if not call.pending:
                return
            if time.monotonic() >= deadline:
                break

        refused.update(refusals)
        all_refuse = not reached and len(refusals) == len(self.url.hosts)
        self.locked_out = all_refuse and any(map(refuses_login, refusals.values()))
        if all_refuse:
            self._refusals.forget()  # the caller may call again once the servers are corrected
            call.fail(max(reversed(refusals.values()), key=refuses_login))
        elif refused and not reached:
            # The host may only have missed a change of password or an upgrade, and an unavailable one may still accept.
            host, refusal = next(reversed(refused.items()))
            name = f"{format_address(self.url.hosts[host])}: "
            call.fail(Unavailable(f"{name}{str(refusal).removeprefix(name)}; no other host is available"))

    def _connect(self, server: Server, limits: Limits, hurried: bool) -> Connection | None:
        """Returns None if a hurried server needs more time."""
        longest = HURRIED if hurried else math.inf
        try:
            with self._refusals.guard(server):
                connection = Connection(
                    self.url, server, min(limits.connect_timeout, longest), min(limits.timeout, longest),
                )
                connection.log_in(self.url, limits.timeout + _REFUSAL_DELAY)
            connection.check_version(min(limits.timeout, longest))
            if self._servers.may_have_others(server):
                connection.ask_role(min(limits.timeout, longest))
        except (OSError, Error) as error:
            self.finder.failed(server)
            if hurried and isinstance(error, NoAnswer):
                return None
            self._servers.failed(server)
            raise

        if connection.role:
            self.finder.connected(server, connection.role)
        return connection

    def _send_by_leader(self, call: Call, connection: Connection) -> bool:
        """Like _send, but replaces a connection to a follower if it finds the leader.

        The old one closes only once the leader has served the call, because its password or certificate may no longer
        be valid for a new one.
        """
        if not _may_move(connection, call):
            return self._send(call, connection)
        if not (connection.role and self.finder.begin_search(connection.role)):
            return self._send(call, connection)

        with ExitStack() as undo:
            undo.callback(connection.close)
            timeout = min(call.limits.connect_timeout, call.limits.timeout)
            if leader := self._search.find_leader(connection, timeout):
                self._send(call, leader)
                if not call.pending:
                    return True
            undo.pop_all()
        return self._send(call, connection)

    def _send(self, call: Call, connection: Connection) -> bool:
        """Sends the pending commands, and keeps or closes the connection. Returns False if the server had closed it."""
        replies: list[Reply | Error] = []
        healthy = closed = at_risk = False
        if connection.role:
            connection.stream.leader_changed = partial(self._search.leader_changed, connection.server, connection.role)

        try:
            if self._greeting and not connection.greeted:
                checked(*connection.exchange([self._greeting], call.limits.timeout))
                connection.greeted = True

            call.connected = True
            if call.resend is Resend.NOT_EXECUTED:  # find a dead connection while the command can still go elsewhere
                checked(*connection.exchange([PING], call.limits.timeout))
                at_risk = True
            for reply in connection.exchange([call.commands[i] for i in call.pending], call.limits.timeout, call.wait):
                replies.append(reply)
            healthy = Unavailable not in map(type, replies)
        except (OSError, Error) as cause:
            closed = not isinstance(cause, (TimeoutError, Error))
            error = cause if isinstance(cause, Error) else _unavailable(self.url.hosts[connection.server.host], cause)
            replies += [error] * (len(call.pending) - len(replies))
        finally:
            if not healthy:
                connection.close()

        if healthy:
            if call.lease:
                connection.leased_until = time.monotonic() + call.lease
            self._servers.worked(connection.server)
            self._idle.append(connection)
        else:
            self._servers.failed(connection.server)
            self.finder.failed(connection.server)
            self.close()

        self.locked_out = bool(replies) and isinstance(replies[0], AuthenticationFailed)
        call.record(list(map(_unless_executed, replies)) if at_risk else replies)
        if not healthy:  # only now, because it concerns the next try's replies
            call.interrupted |= any(isinstance(_unless_executed(reply), OutcomeUnknown) for reply in replies)
        return not closed


class BusyPool(Pool):
    """Fails every call at once, like a pool that has had no free connection."""

    def run(self, call: Call) -> list[Reply | Error]:
        return [Unavailable(BUSY)] * len(call.commands)


def _may_move(connection: Connection, call: Call) -> bool:
    """Reports whether a connection leads to a follower, and may close instead of serving call.

    One that may hold a job waits for its next get, by which a worker with one job at a time has finished that job.
    For a worker with several, see Consumer.
    """
    if not connection.role or connection.role.leads:
        return False
    return call.lease > 0 or time.monotonic() >= connection.leased_until


def _unless_executed(reply: Reply | Error) -> Reply | Error:
    if isinstance(reply, Unavailable) and not str(reply).startswith(_NOT_EXECUTED):
        return OutcomeUnknown(str(reply))
    return reply


def _unknown_if_refused(reply: Reply | Error) -> Reply | Error:
    if isinstance(reply, tuple) and reply[0][0] == b"NS":
        reply = NotStored("the queue is full or paused")
    # A finished or canceled batch would also refuse a first try that arrives late, and would accept a duplicate.
    is_final = isinstance(reply, (BatchAborted, BatchNotFound))
    return _refused_resend(reply) if isinstance(reply, Refused) and not is_final else reply


def _refused_resend(refusal: Refused) -> OutcomeUnknown:
    return OutcomeUnknown(f"a reply was lost, and the next try got {type(refusal).__name__}: {refusal}")
