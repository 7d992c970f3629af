"""The worker."""

import signal
import sys
import threading
from collections import deque
from collections.abc import Callable, Coroutine, Sequence
from contextlib import AbstractContextManager, ExitStack, closing, nullcontext
from functools import partial
from typing import Any

from . import _commands as commands
from ._consumer import Consumer, default_name
from ._failures import PutOff, Result
from ._forks import STOP_SIGNALS, stop_handler
from ._keeper import log
from ._loss import watching
from ._pool import check_login, refuses_login
from ._privacy import private
from .client import queue_tuple
from .records import Job, public
from .url import URL

_Runner = AbstractContextManager[Callable[[Job], Result]]


class Worker:
    """Calls handler for each job of the queues, which are in priority order. Times are in seconds.

    A job is acked when the handler returns, and fails if it raises anything but RetryLater. Async handlers share one
    event loop. Others run in threads or, if there is a timeout, in forked processes.
    """

    @private
    def __init__(
        self, handler: Callable[[Job], object], queues: str | Sequence[str], *, url: str | URL | None = None,
        concurrency: int = 1, lease: float = 30, timeout: float | None = None, backoff: float | None = None,
        name: str | None = None,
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
        self._stopping = False
        self._error: BaseException | None = None

    def run(self) -> None:
        """Works until stop is called or, in the main thread, until SIGTERM or SIGINT.

        Raises Refused for bad credentials or permissions, Unavailable if every host refuses the client certificate, and
        ChildProcessError if the process that extends leases cannot run.
        """
        with ExitStack() as stack:
            if threading.current_thread() is threading.main_thread():
                for number in STOP_SIGNALS:
                    previous = signal.signal(number, stop_handler(self.stop))
                    stack.callback(signal.signal, number, previous)

            self._consume(self._run_handlers)

    def start(self) -> threading.Thread:
        """Calls run in a new thread, which it returns. At exit, the program waits for the running jobs."""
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
        self._stopping = True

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
            self._run_slots(lambda: closing(runners.Subprocess(handler, timeout)))
        else:
            self._run_slots(lambda: runners.in_thread(handler))

    def _run_slots(self, runner: Callable[[], _Runner]) -> None:
        threads = [
            threading.Thread(target=self._work, args=(runner(),), daemon=True) for _ in range(self._concurrency - 1)
        ]
        for thread in threads:
            thread.start()
        self._work(runner())
        for thread in threads:
            thread.join()

    def _work(self, runner: _Runner) -> None:
        try:
            with runner as run:
                while job := self._next_job():
                    if self._stopping or self._consumer.lease_lost(job):
                        self._consumer.settle(job, commands.requeue(job))
                    else:
                        lost, canceled = self._consumer.known_lost, self._consumer.known_canceled
                        with watching(job, partial(lost, job), partial(canceled, job)) as loss:
                            result = run(job)
                        # A server that was down has kept the lease, so an ack could delete an unfinished job.
                        gave_up = loss.seen and result is None
                        self._consumer.settle(job, commands.requeue(job) if gave_up else self._outcome(job, result))
                        del result  # its traceback holds the handler's variables
        except BaseException as error:
            self._fail(error)

    def _fail(self, error: BaseException) -> None:
        self._error = self._error or error
        self.stop()

    def _next_job(self) -> Job | None:
        """Returns None once the worker is stopping and every reserved job has been handed to a slot."""
        self._idle.add(threading.get_ident())
        with self._reserving:
            while not self._reserved and not self._stopping:
                self._reserved.extend(self._consumer.reserve([self._queues] * min(len(self._idle), self._batch)))
                self._batch = 2 * len(self._reserved) + 1
            self._idle.discard(threading.get_ident())
            return public(self._reserved.popleft()) if self._reserved else None

    def _outcome(self, job: Job, result: Result) -> commands.Command:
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
