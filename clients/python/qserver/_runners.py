"""The ways to call a handler. Each returns the reason for a failure, or None after a success."""

import asyncio
import inspect
import mmap
import multiprocessing
import os
import signal
import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import closing, contextmanager, suppress
from multiprocessing.connection import Connection
from multiprocessing.process import BaseProcess

from ._commands import describe
from ._forks import STOP_SIGNALS, call_job, resume, stop_handler
from ._loss import watch_of, watching
from .records import Job

Handler = Callable[[Job], object]
Run = Callable[[Job], str | None]
_LOSS_POLL = 0.1  # seconds until a job's process learns what the worker knows


def _timed_out(timeout: float | None) -> str:
    return f"TimeoutError: the job timed out after {timeout} seconds"


async def _finish(result: object) -> None:
    """Waits for the work that a handler returned. Raises for unfinished work that cannot be awaited."""
    for part in result if isinstance(result, (list, tuple)) else [result]:
        if inspect.isawaitable(part):
            if (value := await part) is not part:  # some clients are awaitables that resolve to themselves
                await _finish(value)
        elif isinstance(part, Future):
            await _finish(asyncio.wrap_future(part))
        elif isinstance(part, threading.Thread):
            await asyncio.to_thread(part.join)
        elif inspect.isgenerator(part) or inspect.isasyncgen(part) or isinstance(part, (map, filter)):
            raise TypeError(f"the handler returned unfinished work: {type(part).__name__}")


@contextmanager
def in_thread(handler: Handler) -> Iterator[Run]:
    """Calls the handler in the current thread. The awaitables that it returns share one event loop."""
    loop: asyncio.AbstractEventLoop

    def run(job: Job) -> str | None:
        try:
            if (result := call_job(lambda: handler(job))) is not None:
                loop.run_until_complete(_finish(result))
        except BaseException as error:
            return describe(error)
        return None

    with event_loop() as loop:
        yield run


@contextmanager
def event_loop() -> Iterator[asyncio.AbstractEventLoop]:
    """Yields the thread's loop, to which the handler's module may have bound connections, or else a new one."""
    try:
        loop = asyncio.get_event_loop()
    except RuntimeError:
        loop = None
    if loop and not loop.is_closed():
        yield loop
    else:
        with asyncio.Runner() as runner:
            yield runner.get_loop()


async def in_task(handler: Handler, job: Job, timeout: float | None) -> str | None:
    """Awaits the handler, and cancels it at the timeout."""
    limit = asyncio.timeout(timeout)
    try:
        async with limit:
            await _finish(handler(job))
    except BaseException as error:
        if not limit.expired():
            return describe(error)
    return _timed_out(timeout) if limit.expired() else None


class Subprocess:
    """Calls the handler in a forked process, which is reused until a job times out or crashes.

    A thread could not be stopped.
    """

    _forking = threading.Lock()  # keeps one child's end of a pipe out of its siblings

    def __init__(self, handler: Handler, timeout: float) -> None:
        self._handler, self._timeout = handler, timeout
        self._process: BaseProcess | None = None
        self._lost = mmap.mmap(-1, 1)  # a flag that the process shares

    def __call__(self, job: Job) -> str | None:
        if not self._process or not self._process.is_alive():
            self._fork()
        elif self._process.pid:
            resume(self._process.pid, "a job's process")

        loss = watch_of(job)
        self._lost[0] = False
        try:
            self._pipe.send(job)
            deadline = time.monotonic() + self._timeout
            while not self._pipe.poll(min(self._timeout, _LOSS_POLL)) and time.monotonic() < deadline:
                self._lost[0] = loss.check()

            if self._pipe.poll():
                reason: str | None
                reason, loss.seen = self._pipe.recv()
                return reason
        except (EOFError, ConnectionError):
            return f"WorkerLost: the job's process exited with status {self.close()}"

        self.close()
        return _timed_out(self._timeout)

    def close(self) -> int | None:
        """Kills the process and the programs that it started, and returns its exit status."""
        process, self._process = self._process, None
        if not process or not process.pid:
            return None

        process.kill()
        with suppress(ProcessLookupError, PermissionError):
            os.killpg(process.pid, signal.SIGKILL)

        process.join()
        self._pipe.close()
        return process.exitcode

    def _fork(self) -> None:
        with self._forking:
            self._pipe, theirs = multiprocessing.Pipe()
            with closing(theirs):
                process = multiprocessing.get_context("fork").Process(target=self._serve, args=(theirs, os.getpid()))
                process.start()
        self._process = process

    def _serve(self, pipe: Connection, worker: int) -> None:
        def die_with_worker() -> None:
            while os.getppid() == worker:
                time.sleep(0.2)
            os.killpg(os.getpid(), signal.SIGKILL)

        for number in STOP_SIGNALS:  # systemd sends them to every process by default
            signal.signal(number, stop_handler(lambda: None))

        os.setsid()
        threading.Thread(target=die_with_worker, daemon=True).start()

        asyncio.set_event_loop(None)  # the inherited loop shares its selector with the worker
        with in_thread(self._handler) as run:
            while True:
                job = pipe.recv()
                with watching(job, lambda: bool(self._lost[0])) as loss:
                    reason = run(job)
                sys.stdout.flush()
                pipe.send((reason, loss.seen))
