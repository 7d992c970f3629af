"""The worker."""

import os
import signal
import sys
import threading
from collections import deque
from collections.abc import Callable, Coroutine, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager, nullcontext
from functools import partial
from typing import Any

from . import _commands as commands
from ._consumer import Consumer, default_name
from ._failures import Failure, PutOff, Result
from ._forks import STOP_SIGNALS, stop_handler
from ._keeper import log
from ._loss import watching
from ._pool import check_login, refuses_login
from ._privacy import private
from ._shutdown import GRACE, POLL, Abandoned, Shutdown
from .client import queue_tuple
from .records import Job
from .url import URL

_Runner = AbstractContextManager[Callable[[Job], Result]]


class Worker:
    """Calls handler for each job of the queues, which are in priority order. Times are in seconds.

    A job is acked when the handler returns, and fails if it raises anything but RetryLater. Async handlers share one
    event loop. Others run in threads or, if there is a timeout, in forked processes.

    shutdown_timeout limits how long jobs may go on after stop. Then, or at a second signal, Job.is_lost turns true and
    async handlers are canceled. A job that does not succeed within five more seconds returns without using an attempt.
    """

    @private
    def __init__(
        self, handler: Callable[[Job], object], queues: str | Sequence[str], *, url: str | URL | None = None,
        concurrency: int = 1, lease: float = 30, timeout: float | None = None, backoff: float | None = None,
        name: str | None = None, shutdown_timeout: float | None = None,
    ) -> None:
        if concurrency < 1:
            raise ValueError("concurrency must be at least 1")
        if timeout is not None and not 0 < timeout <= 2_000_000:  # poll takes 32-bit milliseconds
            raise ValueError("timeout must be positive and at most 2,000,000 seconds")

        self._handler, self._queues = handler, queue_tuple(queues)
        commands.groups(self._queues)  # validates them
        commands.lease_seconds(lease)
        self._url = url if isinstance(url, URL) else URL.parse(url)
        self._concurrency, self._lease, self._timeout, self._name = concurrency, lease, timeout, name
        self._backoff = commands.backoff(backoff)

        # Held by the slot that reserves for all idle ones; guards _reserved and _batch.
        self._reserving = threading.Lock()
        self._reserved: deque[Job] = deque()
        self._batch = 1
        self._idle: set[int] = set()  # thread IDs
        self._shutdown = Shutdown(shutdown_timeout)
        self._running: dict[int, Job] = {}  # by thread ID. Whoever removes a job settles it
        self._abandoned = False
        self._main_in_job = False
        self._error: BaseException | None = None

    def run(self) -> None:
        """Works until stop is called or, in the main thread, until SIGTERM or SIGINT.

        Raises Refused for bad credentials or permissions, Unavailable if every host refuses the client certificate, and
        ChildProcessError if the process that extends leases cannot run.
        """
        with ExitStack() as stack:
            if threading.current_thread() is threading.main_thread():
                for number in STOP_SIGNALS:
                    previous = signal.signal(number, stop_handler(self._on_signal))
                    stack.callback(signal.signal, number, previous)

            self._consume(self._run_handlers)

    def start(self) -> threading.Thread:
        """Calls run in a new thread, which it returns. At exit, the program stops the worker and waits."""
        def finish() -> None:
            self.stop()
            thread.join()

        from ._threads import before_pools_close

        thread = threading.Thread(target=self.run, name="qserver", daemon=True)
        thread.start()
        before_pools_close(finish)
        return thread

    def run_async(self) -> Coroutine[Any, Any, None]:
        """Like run, but awaits an async handler on the caller's event loop, and handles no signals.

        If it is canceled, it first lets the running jobs finish.
        """
        from ._runners import is_async

        if not is_async(self._handler):  # raised here, because nobody may look at a task's exception for a long time
            raise TypeError(
                "run_async needs an async def handler, or a functools.partial of one: call run in a thread for others"
            )
        return self._run_async()

    def stop(self) -> None:
        """Makes run return once the running jobs have finished. Safe in any thread and in signal handlers."""
        self._shutdown.begin()

    def _on_signal(self) -> None:
        self._shutdown.note_signal()
        if self._abandoned and self._main_in_job:
            self._main_in_job = False
            raise Abandoned

    async def _run_async(self) -> None:
        import asyncio

        from ._runners import on_running_loop
        from ._threads import in_daemon_thread

        run = on_running_loop(self._handler, self._timeout, self.stop)
        run_slots = partial(self._run_slots, lambda: nullcontext(run))
        work = in_daemon_thread(partial(self._consume, run_slots), asyncio.get_running_loop())

        canceled = None
        while not work.done():
            # AnyIO repeats its cancellation in every iteration of the loop, unless the task is shielded.
            anyio = sys.modules.get("anyio") if canceled else None
            try:
                with anyio.CancelScope(shield=True) if anyio else nullcontext():
                    await asyncio.wait([work])
            except asyncio.CancelledError as cancellation:
                canceled = cancellation
                self.stop()

        if error := work.exception():  # the application may await this task only when it exits
            log.error("the worker has stopped: %s", error, exc_info=error)
            raise error
        if canceled:
            raise canceled

    @private
    def _consume(self, run_handlers: Callable[[], None]) -> None:
        name = self._name or default_name()
        self._consumer = Consumer(self._url, self._queues[0], self._lease, name, self._concurrency > 1, self._fail)
        with closing(self._consumer):
            log.info("worker %s started: server %r, queues %s", name, self._url, ", ".join(self._queues))
            run_handlers()

        if self._error:
            raise self._error

    def _run_handlers(self) -> None:
        import asyncio  # slow to import, and producers and the lease keeper do not need it

        from . import _runners as runners
        from ._threads import in_daemon_thread

        handler, timeout = self._handler, self._timeout
        if runners.is_async(handler):
            def run(job: Job) -> Result:
                return asyncio.run_coroutine_threadsafe(runners.in_task(handler, job, timeout), loop).result()

            with runners.event_loop() as loop:
                if not runners.can_run(loop):
                    raise RuntimeError("this thread's event loop is already running: use await worker.run_async()")
                slots = in_daemon_thread(partial(self._run_slots, lambda: nullcontext(run)), loop)
                while not slots.done():
                    try:
                        loop.run_until_complete(slots)
                    except (SystemExit, KeyboardInterrupt) as error:
                        # asyncio also passes these to whoever awaits the task.
                        log.error("a task that a job started raised %r", error)
        elif timeout:
            if (monkey := sys.modules.get("gevent.monkey")) and monkey.is_module_patched("threading"):
                # The forked process would inherit every greenlet, and so act as a second worker.
                raise ValueError("timeout does not work under gevent: use gevent.Timeout in the handler instead")
            kills = partial(self._shutdown.overdue, GRACE)
            self._join_slots(lambda: closing(runners.Subprocess(handler, timeout, kills)), inline=True)
        else:
            # Only the main thread can be taken back from a handler.
            inline = self._shutdown.timeout is None or threading.current_thread() is threading.main_thread()
            self._run_slots(lambda: runners.in_thread(handler), inline)

    def _run_slots(self, runner: Callable[[], _Runner], inline: bool = False) -> None:
        """Runs slots whose handlers cannot be killed."""
        with self._abandoning():
            self._join_slots(runner, inline)

    def _join_slots(self, runner: Callable[[], _Runner], inline: bool) -> None:
        """With inline, the calling thread is one of the slots."""
        threads = [
            threading.Thread(target=self._work, args=(runner(),), daemon=True)
            for _ in range(self._concurrency - inline)
        ]
        for thread in threads:
            thread.start()
        if inline:
            self._work(runner())
        for thread in threads:
            while thread.is_alive() and not self._abandoned:
                thread.join(POLL)

    @contextmanager
    def _abandoning(self) -> Iterator[None]:
        """Releases the jobs that outlast the deadline's grace."""
        def watch() -> None:
            while not self._shutdown.overdue(GRACE):
                if ended.wait(POLL):
                    return

            for slot in list(self._running):
                if job := self._running.pop(slot, None):
                    log.warning("%s: abandoning the handler of message %d, which has not stopped", job.queue, job.id)
                    self._consumer.settle(job, self._interrupted(job))
            self._abandoned = True
            if self._main_in_job:
                os.kill(os.getpid(), signal.SIGTERM)  # for _on_signal

        ended, watcher = threading.Event(), threading.Thread(target=watch, name="qserver-shutdown", daemon=True)
        watcher.start()
        try:
            yield
        finally:
            ended.set()
            watcher.join()

    def _work(self, runner: _Runner) -> None:
        try:
            with runner as run:
                while job := self._next_job():
                    if self._shutdown.begun or self._consumer.lease_lost(job):
                        self._consumer.settle(job, commands.requeue(job))
                    else:
                        self._perform(run, job)
        except Abandoned:
            pass
        except BaseException as error:
            self._fail(error)

    def _perform(self, run: Callable[[Job], Result], job: Job) -> None:
        consumer, overdue, slot = self._consumer, self._shutdown.overdue, threading.get_ident()
        in_main = threading.current_thread() is threading.main_thread()

        self._running[slot] = job
        with watching(
            job, lambda: overdue() or consumer.known_lost(job), lambda: overdue() or consumer.known_canceled(job),
        ) as loss:
            if in_main:
                self._main_in_job = True
            result = run(job)
            if in_main:
                self._main_in_job = False
        if not self._running.pop(slot, None):
            return

        gave_up = loss.seen and result is None
        if overdue() and (gave_up or isinstance(result, Failure)):
            consumer.settle(job, self._interrupted(job))
        else:
            # A server that was down has kept the lease, so an ack could delete an unfinished job.
            consumer.settle(job, commands.requeue(job) if gave_up else self._outcome(job, result))

    def _interrupted(self, job: Job) -> bytes:
        log.warning("%s: the shutdown has interrupted message %d, which will run again", job.queue, job.id)
        return commands.requeue(job)

    def _fail(self, error: BaseException) -> None:
        self._error = self._error or error
        self.stop()

    def _next_job(self) -> Job | None:
        """Returns None once the worker is stopping and every reserved job has been handed to a slot."""
        self._idle.add(threading.get_ident())
        with self._reserving:
            while not self._reserved and not self._shutdown.begun:
                self._reserved.extend(self._consumer.reserve([self._queues] * min(len(self._idle), self._batch)))
                self._batch = 2 * len(self._reserved) + 1
            self._idle.discard(threading.get_ident())
            return self._reserved.popleft() if self._reserved else None

    def _outcome(self, job: Job, result: Result) -> bytes:
        if result is None:
            return commands.ack(job)
        if isinstance(result, PutOff):
            return commands.requeue(job, result.delay)
        if self._consumer.was_canceled(job):
            return commands.ack(job)

        result.log()
        if refuses_login(result.reason):  # every job that enqueues would fail, unless this one used another login
            check_login(self._url, self._fail)
        if result.permanent:
            return commands.bury(job, result.reason)
        return commands.fail(job.queue, job.receipt, result.reason, self._backoff)
