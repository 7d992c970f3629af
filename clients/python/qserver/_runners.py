"""The ways to call a handler. Each returns a Result."""

import asyncio
import contextvars
import inspect
import mmap
import multiprocessing
import os
import signal
import sys
import threading
import time
import weakref
from collections.abc import Callable, Coroutine, Iterator
from concurrent.futures import CancelledError, Future
from contextlib import ExitStack, closing, contextmanager, suppress
from enum import Enum, auto
from functools import partial
from multiprocessing.connection import Connection
from multiprocessing.process import BaseProcess

from . import _sentry as sentry
from ._failures import Failure, PutOff, Result, failed, log_to_listeners, raised
from ._forks import STOP_SIGNALS, call_job, resume, stop_handler
from ._loss import watch_of, watching
from ._threads import in_daemon_thread, on_loop
from .records import Job

Handler = Callable[[Job], object]
Run = Callable[[Job], Result]
_LOSS_POLL = 0.1  # seconds until a job's process or task learns what the worker knows
_REQUEST_TIME = sentry.FLUSH_TIME + 3  # seconds in which a job's process must answer a _Request

# By the ID of a native thread, which can run only one event loop at a time. Under gevent, all slots share one.
_loop_locks: weakref.WeakValueDictionary[int, threading.RLock] = weakref.WeakValueDictionary()


def is_async(handler: Handler) -> bool:
    return inspect.iscoroutinefunction(handler) or inspect.iscoroutinefunction(type(handler).__call__)


def _timed_out(job: Job, timeout: float | None, error: BaseException | None = None) -> Failure:
    return failed(job, f"TimeoutError: the job timed out after {timeout} seconds", error)


async def _finish(result: object) -> None:
    """Waits for the work that a handler returned. Raises for unfinished work that cannot be awaited."""
    for part in result if isinstance(result, (list, tuple)) else [result]:
        if inspect.isawaitable(part):
            if (value := await part) is not part:  # some clients are awaitables that resolve to themselves
                await _finish(value)
        elif isinstance(part, Future):
            await _finish(on_loop(part, asyncio.get_running_loop()))
        elif isinstance(part, threading.Thread):
            await in_daemon_thread(part.join, asyncio.get_running_loop())
        elif inspect.isgenerator(part) or inspect.isasyncgen(part) or isinstance(part, (map, filter)):
            raise TypeError(f"the handler returned unfinished work: {type(part).__name__}")


async def _finish_polling(result: object) -> None:
    with _polling(cancel_when=lambda: False):
        await _finish(result)


@contextmanager
def in_thread(handler: Handler) -> Iterator[Run]:
    """Calls the handler in the current thread. The awaitables that it returns share one event loop."""
    finish: Callable[[Coroutine[None, None, None]], None]

    def run(job: Job) -> Result:
        try:
            if (result := call_job(lambda: handler(job))) is not None:
                with loop_lock:
                    finish(_finish_polling(result))
        except BaseException as error:
            return raised(job, error)
        return None

    loop_lock, stack = _loop_locks.setdefault(threading.get_native_id(), threading.RLock()), ExitStack()
    with loop_lock:
        loop = stack.enter_context(event_loop())
        finish = loop.run_until_complete if can_run(loop) else _run_beside

    try:
        yield run
    finally:
        with loop_lock:  # closing a loop runs it
            stack.close()


def can_run(loop: asyncio.AbstractEventLoop) -> bool:
    """It is false in a coroutine or a notebook, unless a library such as nest_asyncio has made the loop reentrant."""
    if loop.is_running():
        done = loop.create_future()
        done.set_result(None)
        try:
            loop.run_until_complete(done)
        except RuntimeError:
            return False
    return True


def _run_beside(work: Coroutine[None, None, None]) -> None:
    from concurrent.futures import ThreadPoolExecutor  # this import fails once the main thread has ended

    with ThreadPoolExecutor(1) as thread:
        thread.submit(asyncio.run, work).result()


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


@contextmanager
def _polling(cancel_when: Callable[[], bool]) -> Iterator[None]:
    """Wakes the loop regularly, which a handler's asyncio.to_thread may fail to do under gevent: see on_loop.

    It cancels the current task at most once, so that its clean-up can still await.
    """
    timer: asyncio.TimerHandle
    task: asyncio.Task[object] | None

    def poll() -> None:
        nonlocal task, timer
        if task and cancel_when():
            task.cancel()
            task = None
        timer = loop.call_later(_LOSS_POLL, poll)

    loop, task = asyncio.get_running_loop(), asyncio.current_task()
    timer = loop.call_later(_LOSS_POLL, poll)
    try:
        yield
    finally:
        timer.cancel()


async def in_task(handler: Handler, job: Job, timeout: float | None, owner: asyncio.Task[object] | None = None) -> Result:
    """Awaits the handler, and cancels it at the timeout or as its Watch says. owner is the worker's task."""
    limit = asyncio.timeout(timeout)
    try:
        async with limit:
            with _polling(cancel_when=watch_of(job).must_cancel):
                await _finish(handler(job))
    except BaseException as error:
        if limit.expired():
            return _timed_out(job, timeout, error)
        if isinstance(error, asyncio.CancelledError) and owner and owner.cancelling():
            return PutOff(0)  # asyncio.run cancels every task when it ends, which is not the job's fault
        return raised(job, error)
    return _timed_out(job, timeout) if limit.expired() else None


def on_running_loop(handler: Handler, timeout: float | None, stop: Callable[[], None]) -> Run:
    """Lets other threads run jobs on the caller's loop, with its context variables. Calls stop if the loop closes."""
    loop, owner, context = asyncio.get_running_loop(), asyncio.current_task(), contextvars.copy_context()

    def run(job: Job) -> Result:
        work = in_task(handler, job, timeout, owner)
        with suppress(RuntimeError, CancelledError):  # the loop is closed, or has canceled the task before its start
            future = context.copy().run(asyncio.run_coroutine_threadsafe, work, loop)
            while future.done() or not loop.is_closed():
                with suppress(TimeoutError):
                    return future.result(1)

        if inspect.getcoroutinestate(work) == inspect.CORO_CREATED:
            work.close()
        if loop.is_closed():
            stop()
        return PutOff(0)

    return run


@contextmanager
def _allowing_children() -> Iterator[None]:
    """multiprocessing denies a daemon process children, because they would outlive it. A job's process does not."""
    current = multiprocessing.current_process()
    was_daemon, current.daemon = current.daemon, False
    try:
        yield
    finally:
        current.daemon = was_daemon


class _Request(Enum):
    """What a job's process can get instead of a job. It confirms once its logs and events are out."""

    LOG_FAILURE = auto()  # of the last job. Only that process has the exception
    CLOSE = auto()  # the worker is about to kill it


class Subprocess:
    """Calls the handler in a forked process, which is reused until a job times out or crashes.

    A thread could not be stopped.
    """

    _forking = threading.Lock()  # keeps one child's end of a pipe out of its siblings

    def __init__(self, handler: Handler, timeout: float, kills: Callable[[], bool]) -> None:
        """kills tells whether the job must end before its timeout."""
        self._handler, self._timeout, self._kills = handler, timeout, kills
        self._process: BaseProcess | None = None
        self._lost = mmap.mmap(-1, 1)  # a flag that the process shares
        self._seen = mmap.mmap(-1, 1)  # whether it, or a child of the job, has found that flag set

    def __call__(self, job: Job) -> Result:
        if not self._process or not self._process.is_alive():
            self._fork()
        elif self._process.pid:
            resume(self._process.pid, "a job's process")

        loss = watch_of(job)
        self._lost[0] = self._seen[0] = False
        try:
            self._pipe.send(job)
            deadline = time.monotonic() + self._timeout
            while not self._pipe.poll(min(self._timeout, _LOSS_POLL)) and time.monotonic() < deadline:
                if self._kills():
                    break
                self._lost[0] = loss.check()

            if self._pipe.poll():
                result: Result | tuple[str, bool] = self._pipe.recv()
                loss.seen = bool(self._seen[0])
                if result is None or isinstance(result, PutOff):
                    return result
                return Failure(result[0], result[1], partial(self._log_failure, job, result[0]))
        except (EOFError, ConnectionError):
            return failed(job, f"WorkerLost: the job's process exited with status {self._kill()}")

        self._kill()
        return _timed_out(job, self._timeout)

    def close(self) -> None:
        if self._process:
            self._ask(_Request.CLOSE)
        self._kill()

    def _log_failure(self, job: Job, reason: str) -> None:
        if self._ask(_Request.LOG_FAILURE):
            log_to_listeners(job, reason)
        else:
            self._kill()
            failed(job, reason).log()

    def _ask(self, request: _Request) -> bool:
        with suppress(EOFError, ConnectionError):
            self._pipe.send(request)
            return self._pipe.poll(_REQUEST_TIME) and self._pipe.recv() is request
        return False

    def _kill(self) -> int | None:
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
            with closing(theirs), _allowing_children():
                process = multiprocessing.get_context("fork").Process(target=self._serve, args=(theirs, os.getpid()))
                process.start()
        self._process = process

        # At exit, multiprocessing would wait for the process forever if the worker runs in a daemon thread.
        with suppress(AttributeError):  # the name is private
            multiprocessing.process._children.discard(process)  # type: ignore[attr-defined]

    def _check_lost(self) -> bool:
        if lost := bool(self._lost[0]):
            self._seen[0] = True
        return lost

    def _serve(self, pipe: Connection, worker: int) -> None:
        def die_with_worker() -> None:
            while os.getppid() == worker:
                time.sleep(0.2)
            os.killpg(os.getpid(), signal.SIGKILL)

        for number in STOP_SIGNALS:  # systemd sends them to every process by default
            signal.signal(number, stop_handler(lambda: None))

        os.setsid()
        sentry.after_fork()
        threading.Thread(target=die_with_worker, daemon=True).start()

        asyncio.set_event_loop(None)  # the inherited loop shares its selector with the worker
        with in_thread(self._handler) as run:
            result: Result = None
            while True:
                if isinstance(message := pipe.recv(), _Request):
                    if message is _Request.LOG_FAILURE and isinstance(result, Failure):
                        result.log()
                    result = None  # frees the handler's variables
                    sentry.flush(final=message is _Request.CLOSE)  # also after a failure: the next job may crash
                    sys.stdout.flush()
                    pipe.send(message)
                    continue

                with watching(message, self._check_lost):
                    result = run(message)
                sys.stdout.flush()
                pipe.send(result[:2] if isinstance(result, Failure) else result)
