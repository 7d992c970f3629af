"""Lets the enqueues of one turn of an event loop share a connection, a round trip and an fsync.

The loop itself only writes to an idle connection and collects the replies. If there is none, or the replies are late
or unusual, Pool continues in a thread from where the loop stopped. So timeouts, retries and failover are Client's.
"""

import asyncio
import copy
import os
import time
from collections.abc import Mapping, Sequence
from concurrent.futures import Future
from contextlib import suppress
from contextvars import Context

from ._commands import PING
from ._connection import Connection, Reply
from ._executor import Executor
from ._pool import BUSY, MAX_CONNECTIONS, MAX_PIPELINE, Enqueues, Limits, Pool, call_limits
from .errors import Error, Unavailable

MAX_BYTES = 64 << 10  # at which a flight is full. It bounds the time for which the loop copies and encrypts
_PATIENCE = 0.05  # seconds for which the loop waits for the replies, before a thread does
_POLL = 0.002

_Result = Reply | BaseException


class Pipeline:
    """Like Pool, it holds no lock, and serves any number of threads and loops."""

    def __init__(self, pool: Pool, executor: Executor) -> None:
        self.pool, self.executor = pool, executor
        # For flights that have a connection. In executor, they could queue behind calls that wait for that connection.
        self.finisher = Executor(MAX_CONNECTIONS)
        self._flights: set[_Flight] = set()  # those that no thread has taken over
        self._boarding: dict[asyncio.AbstractEventLoop, _Flight] = {}

    async def send(self, command: bytes) -> Reply | Error:
        """Returns what Pool.store would."""
        loop, limits = asyncio.get_running_loop(), call_limits.get() or self.pool.limits
        if not (flight := self._boarding.get(loop)):
            self._forget_stranded()
        if not flight or flight.is_full() or flight.limits != limits:
            flight = self._boarding[loop] = _Flight(self, loop, limits)
            self._flights.add(flight)
            loop.call_soon(flight.start, context=Context())  # no caller's variables apply to the others

        index = flight.add(command)
        try:
            result = await flight.results[index]
        except asyncio.CancelledError:
            flight.withdraw(index)
            raise

        if not isinstance(result, BaseException):
            return result
        error = copy.copy(result).with_traceback(result.__traceback__)  # the other calls may have got the same object
        error.__cause__ = result.__cause__
        if not isinstance(error, Error):
            raise error
        return error

    def close(self) -> None:
        """Blocks until the calls in progress have ended, and ends the threads."""
        flights = self._flights.copy()
        while flights := flights & self._flights:
            time.sleep(_POLL)
            self._forget_stranded()
        self.finisher.close()
        self.executor.close()

    def end_boarding(self, flight: "_Flight") -> None:
        if self._boarding.get(flight.loop) is flight:
            self._boarding.pop(flight.loop, None)

    def forget(self, flight: "_Flight") -> None:
        self._flights.discard(flight)

    def _forget_stranded(self) -> None:
        """A flight whose loop has stopped may never end, so it must hold up neither other calls nor close."""
        for flight in self._flights.copy():
            if flight.pid != os.getpid() or not flight.loop.is_running():
                self.end_boarding(flight)
                self.forget(flight)
                self.pool.release(flight)


class _Flight(Enqueues):
    """Commands that travel together, each with a future for its caller.

    Callbacks drive it, because the application might cancel a task that other callers depend on.
    """

    commands: list[bytes]

    def __init__(self, pipeline: Pipeline, loop: asyncio.AbstractEventLoop, limits: Limits) -> None:
        super().__init__([], limits)
        self.loop, self.pid = loop, os.getpid()
        self.results: list[asyncio.Future[_Result]] = []
        self._pipeline, self._pool = pipeline, pipeline.pool
        self._size = 0
        self._watched: Connection | None = None  # by the loop
        self._timer: asyncio.TimerHandle | None = None

    def is_full(self) -> bool:
        return self._size >= MAX_BYTES or len(self.commands) == MAX_PIPELINE

    def add(self, command: bytes) -> int:
        index = len(self.commands)
        self.commands.append(command)
        self.pending.append(index)
        self.results.append(self.loop.create_future())
        self._size += len(command)
        return index

    def withdraw(self, index: int) -> None:
        """Keeps a canceled call out of all further tries."""
        self.commands[index] = PING  # it keeps the positions of the replies
        if self._watched:  # the loop may be about to end
            self._hand_over()

    def start(self) -> None:
        self._pipeline.end_boarding(self)
        for index, result in enumerate(self.results):
            if result.cancelled():  # its task has yet to notice
                self.withdraw(index)

        connection = self._pool.borrow(self)
        if not connection or not connection.begin_exchange(self.commands):
            return self._hand_over()
        try:
            self.loop.add_reader(connection.fileno(), self._receive, connection)
        except NotImplementedError:  # as in the default loop of Windows
            return self._hand_over()
        self._watched = connection
        self._timer = self.loop.call_later(min(_PATIENCE, self.limits.timeout), self._hand_over)

    def record(self, replies: Sequence[Reply | Error]) -> None:
        """Lets the calls that have their replies return while Pool retries the others."""
        super().record(replies)
        if 0 < len(self.pending) < len(replies):
            self._post({index: self.replies[index] for index in self.replies.keys() - self.pending})

    def _receive(self, connection: Connection) -> None:
        if connection.collect_replies(len(self.commands)):
            return
        if not (replies := connection.end_exchange(len(self.commands))):
            return self._hand_over()

        self._stop_waiting()
        self._pool.give_back(self, connection)
        self._pipeline.forget(self)
        self._settle(dict(enumerate(replies)))

    def _hand_over(self) -> None:
        self._stop_waiting()
        executor = self._pipeline.finisher if self.borrowed else self._pipeline.executor
        try:
            future = executor.submit(lambda: self._pool.run(self))
        except RuntimeError as error:  # the process is exiting, or has too many threads
            self._pool.release(self)
            self._settle(dict.fromkeys(self.pending, Unavailable(str(error)) if self.borrowed else error))
        else:
            if not self.borrowed:  # canceling fails once a thread has begun
                self._timer = self.loop.call_later(max(self.limits.retry, self.limits.timeout), future.cancel)
            future.add_done_callback(self._thread_ended)
        self._pipeline.forget(self)

    def _stop_waiting(self) -> None:
        if self._timer:
            self._timer.cancel()
        if self._watched:
            self.loop.remove_reader(self._watched.fileno())
        self._timer = self._watched = None

    def _thread_ended(self, future: Future[list[Reply | Error]]) -> None:
        if error := Unavailable(BUSY) if future.cancelled() else future.exception():
            self._post(dict.fromkeys(range(len(self.results)), error))
        else:
            self._post(dict(enumerate(future.result())))

    def _post(self, results: Mapping[int, _Result]) -> None:
        with suppress(RuntimeError):  # the loop is closed
            self.loop.call_soon_threadsafe(lambda: self._settle(results))

    def _settle(self, results: Mapping[int, _Result]) -> None:
        self._stop_waiting()
        for index, result in results.items():
            if not self.results[index].done():
                self.results[index].set_result(result)
