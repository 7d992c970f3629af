"""Keeps a worker from using up its backlog while a store of the application does not accept writes.

If a task's error blames a kind of store, the process that sees it checks that store. If the check fails, the task is
given back and the worker pauses. The check can be wrong, so the tasks have the last word: every pause ends, a success
refutes the check, and a task runs out of give-backs. The task's message counts those; see GiveBacks.
"""

import ctypes
import math
import os
import sys
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from functools import cache, partial, wraps
from typing import Any

from billiard.einfo import ExceptionInfo
from celery import Task, signals, states
from celery.app.trace import TraceInfo
from celery.exceptions import Reject, Retry

from .._commands import describe
from .._keeper import log
from ._faults import Fault, is_time_limit
from ._give_backs import DELAYS, GiveBacks
from ._options import is_configured
from ._reasons import STORED_FAILURE
from ._stores import DefaultDatabase, DjangoDatabase, Store, default_database, shared, store_of_backend

STARTED_AT = "qserver_started_at"  # a property of a task, on the monotonic clock
SPENT = "qserver_spent"  # a property of a task: it has no give-back left
GIVE_BACK = "_qserver_give_back"  # an attribute of a Reject or an Ignore: the StoreDown that takes its place
_OUTAGE = "_qserver_outage"  # an attribute of the app
_WITHHELD_RETRY = "_qserver_withheld_retry"  # an attribute of a request: the call that a give-back replaces
_OWN_FAILURE = "_qserver_own_failure"  # another: it has failed, and no outage excuses that
_POLL = 0.1  # seconds between looks at the memory that the processes share
_MINUTE = 60
_HINT_INTERVAL = 5  # seconds, because a new leader knows no hints
_EARLY_ACK_WAIT = 15 * _MINUTE  # from the start of an outage, for tasks that a failure would lose


class StoreDown(Reject):
    """Takes the place of a task's outcome. The task returns to its queue without using an attempt."""

    def __init__(self, summary: str, hint: str) -> None:
        super().__init__(summary, requeue=True)
        self.args, self.hint = (summary, hint), hint  # pickle passes args to the constructor


def outage_of(app: Any) -> "Outage | None":
    """Returns None outside a worker."""
    return getattr(app, _OUTAGE, None)


class _Progress(ctypes.Structure):
    _fields_ = (
        ("succeeded_at", ctypes.c_double),
        ("paused_at", ctypes.c_double),
        ("pause", ctypes.c_double),  # seconds, or 0 if a task has succeeded since paused_at
        ("stopped", ctypes.c_bool),
    )


class Outage:
    """The stores of one worker. Create it before the pool forks."""

    def __init__(self, app: Any, stopping: Callable[[], bool]) -> None:
        self._stopping, self._main = stopping, os.getpid()
        self._progress: _Progress = shared(_Progress)
        self._locks: dict[int, threading.Lock] = {}  # by process, because a child may inherit one that is held
        self._backends: dict[tuple[type, str | None], Store | None] = {}  # each thread has its own instance
        self._stores: list[Store] = []
        self._acks_early = any(not task.acks_late for task in app.tasks.values())

        if app.conf.broker_transport_options.get("wait_for_stores", True):
            self._find_stores(app)
        if self._stores:
            signals.task_prerun.connect(_note_start)
            signals.task_success.connect(_note_success)
        setattr(app, _OUTAGE, self)
        _watch_tracer()

    def _find_stores(self, app: Any) -> None:
        for task in app.tasks.values():
            key = type(task.backend), task.backend.url
            if key not in self._backends:
                self._backends[key] = store_of_backend(task.backend)
        backends = [store for store in self._backends.values() if store]

        configured = is_configured(app, "result_backend_always_retry", "CELERY_RESULT_BACKEND_ALWAYS_RETRY")
        if configured and not app.backend.always_retry:  # the application wants a task to fail with its backend
            self._backends.clear()
            if any(isinstance(store, DjangoDatabase) and store.alias == "default" for store in backends):
                return
            backends = []

        self._stores = [database, *backends] if (database := default_database()) else backends

    def store_of(self, backend: Any) -> Store | None:
        return self._backends.get((type(backend), backend.url))

    def down(self) -> list[Store]:
        """Returns the stores whose refusal stands. A success refutes it, unless tasks or results still wait for the store."""
        refuted_until = min(self._progress.succeeded_at, time.monotonic() - _MINUTE)
        return [
            store for store in self._stores if (status := store.status).refusing
            and (status.needed_at > refuted_until or status.awaited_at > status.accepted_at)
        ]

    def paused(self) -> bool:
        return time.monotonic() < self._progress.paused_at + (self._progress.pause or 1) and bool(self.down())

    def pause(self, request: Any) -> None:
        """Starts a pause, unless one is under way. It doubles if the failed task started after the previous one."""
        if not self.paused():
            factor = 2 if _property(request, STARTED_AT, 0) > self._progress.paused_at else 1
            self._progress.pause = min(factor * self._progress.pause or 1, _MINUTE)
            self._progress.paused_at = time.monotonic()

    def pass_over(self, previous_error: str, acks_late: bool) -> float:
        """The main process calls it before a task starts. It returns 0, or the delay with which to release it unrun."""
        if previous_error:
            note, succeeded_at = GiveBacks(previous_error), self._progress.succeeded_at
            named = (store for store in self._stores if store.hint == note.store)
            if note.waits(succeeded_at and time.time() - (time.monotonic() - succeeded_at)):
                if any(self.refuses(store, note.writes, cached=True) for store in named):
                    return DELAYS[note.count - 1]

        if not acks_late:  # the server deletes it when it starts, so it must not be the one that tests the check
            for store in self._stores:
                recent = store.status.refusing and time.monotonic() < store.status.since + _EARLY_ACK_WAIT
                if recent and self.refuses(store, store.status.for_writes, cached=True):
                    return DELAYS[0]
        return 0

    def excuse(self, request: Any, *errors: object) -> StoreDown | None:
        """Returns the reason to give back the calling thread's task, if its error blames a store that is or was down."""
        blamed = [(store, *blame, store.opened_at()) for store in self._stores if (blame := store.blame(*errors))]
        for store, fault, summary, opened_at in blamed:
            store.disconnect(store.backend)
            refuses = self.refuses(store, writes=fault is Fault.REFUSED_WRITE)
            failed_over = fault is Fault.UNAVAILABLE and store.status.fails(writes=True)  # it is read-only now
            if refuses or failed_over or min(opened_at, _property(request, STARTED_AT, math.inf)) < store.status.down_at:
                return self.give_back(request, store, summary, pause=refuses)
        return None

    def give_back(self, request: Any, store: Store, summary: str, pause: bool = True) -> StoreDown | None:
        """Returns None if the task has no give-back left."""
        if pause:
            self.pause(request)
        return None if _property(request, SPENT, False) else StoreDown(summary, store.hint)

    def excuse_kill(self, request: Any, summary: str) -> StoreDown | None:
        """Is excuse for a child that is killed at its time limit, and so leaves no stack.

        A store can have held it up only if it times out, or while the backend repeats the write of a result.
        """
        started_at = _property(request, STARTED_AT, math.inf)
        for store in self._stores:
            status = store.status
            writes = status.writing_at > max(started_at, status.accepted_at)
            if store not in self.down():
                store.ask()
            if (writes or status.hangs) and (status.hold_up(writes) or started_at < status.down_at):
                return self.give_back(request, store, summary, pause=status.fails(writes))
        return None

    def refuses(self, store: Store, writes: bool = True, cached: bool = False) -> bool:
        """Checks a store for a task, as Status.hold_up does. With cached, the verdict may be a second old."""
        status, now = store.status, time.monotonic()

        # Threads that fail together share a probe, or else they could use up the store's connections.
        with self._locks.setdefault(os.getpid(), threading.Lock()):
            fresh = max(status.asked_at, status.accepted_at) > now - 1 if cached else status.accepted_at > now
            if not fresh and not (status.fails(writes) and store in self.down()):  # _watch keeps that verdict fresh
                store.ask()
            return status.hold_up(writes)

    def wait(self, store: Store, seconds: float) -> None:
        """Waits for some seconds, or only one if the store works by then. Raises StoreDown if the worker stops."""
        began = store.status.awaited_at = time.monotonic()
        while time.monotonic() < began + (seconds if store in self.down() else 1):
            if self._stopping() or self._progress.stopped or self._main not in (os.getpid(), os.getppid()):
                raise StoreDown(f"the worker is stopping: {store.reason}", store.hint)
            try:
                time.sleep(_POLL)
            except BaseException as error:  # the task's time limit does not apply to the wait
                if not is_time_limit(error):
                    raise

    def start(self, send_hint: Callable[[str | None], None]) -> None:
        """Watches the stores in a thread. It calls send_hint with what the worker waits for, and finally with None."""
        if self._stores:
            threading.Thread(target=self._watch, args=(send_hint,), name="qserver-store", daemon=True).start()

    def stop(self) -> None:
        """Ends the thread, and the waits of all processes."""
        self._progress.stopped = True

    def _watch(self, send_hint: Callable[[str | None], None]) -> None:
        # A database that is read-only from the start is a replica. A mistaken write must not hold up the tasks that ack early.
        for store in self._stores:
            if self._acks_early and isinstance(store, DefaultDatabase) and store.ask() and store.status.read_only:
                store.status.since = -math.inf

        logged = hint = None
        hinted_at = logged_at = -math.inf
        while not self._progress.stopped:
            now, down = time.monotonic(), self.down()
            if logged and not logged.status.refusing:
                log.warning("%s accepts writes again", logged.name)
                logged = None
            if down and now >= logged_at + _MINUTE:
                logged, logged_at = down[0], now
                log.warning(
                    "%s does not accept writes (%s), so %s until it does", logged.name, logged.reason,
                    "the worker pauses between jobs" if self._progress.pause else "the jobs that need it wait",
                )

            wanted = down[0].hint if down else None
            if wanted != hint or (hint and now >= hinted_at + _HINT_INTERVAL):
                hint, hinted_at = wanted, now
                send_hint(hint)

            for store in self._stores:
                # A refuted refusal is checked too, or else the next outage would count as a part of this one.
                if store.status.refusing and now >= store.status.asked_at + (1 if store in down else _MINUTE):
                    store.ask()
                if store in down:
                    store.status.down_at = time.monotonic() + _POLL
            time.sleep(_POLL)


def _note_start(sender: Any, **_: object) -> None:
    if properties := sender.request.properties:
        properties[STARTED_AT] = time.monotonic()


def _note_success(sender: Any, **_: object) -> None:
    if retry := vars(sender.request).get(_WITHHELD_RETRY):  # the task has swallowed StoreDown, so it will be acked
        with suppress(Retry):
            retry()
    elif (outage := outage_of(sender.app)) and not sender.request.is_eager:
        outage._progress.succeeded_at, outage._progress.pause = time.monotonic(), 0


def _property(request: Any, name: str, default: float | None) -> Any:
    return (getattr(request, "properties", None) or {}).get(name, default)


def postpone_time_limits(outage: Outage, pool: Any, timer: Any) -> None:
    """Restarts a time limit of the prefork pool that expires while a task waits to store its result.

    It may be that task's limit, and the task would run again if it were killed.
    """
    kill = pool.on_hard_timeout

    def on_hard_timeout(result: Any) -> None:
        if any(store.status.awaited_at > store.status.accepted_at for store in outage.down()) and not result.ready():
            timer.call_after(result._timeout, on_hard_timeout, (result,))
        else:
            kill(result)

    pool.on_hard_timeout = on_hard_timeout


def _excuse(task: Any, request: Any, *errors: object) -> StoreDown | None:
    outage = outage_of(task.app)
    if not outage or request.is_eager or hasattr(request, _OWN_FAILURE):
        return None
    return next((error for error in errors if isinstance(error, StoreDown)), None) or outage.excuse(request, *errors)


@cache
def _watch_tracer() -> None:
    """Hooks into the calls that Celery makes only for a task that has raised, before it runs any failure handler."""
    handle_error_state, retry = TraceInfo.handle_error_state, Task.retry

    @wraps(retry)
    def on_retry(task: Any, *args: Any, **kwargs: Any) -> Any:
        """Keeps a task that fails in an outage from using up its retries."""
        request = task.request
        given = args[2] if len(args) > 2 else kwargs.get("exc")
        down = not request.called_directly and _excuse(task, request, given, sys.exception())
        if down and task.acks_late and kwargs.get("throw", True):
            setattr(request, _WITHHELD_RETRY, partial(retry, task, *args, **kwargs))
            raise down
        return retry(task, *args, **kwargs)

    @wraps(handle_error_state)
    def on_error(info: Any, task: Any, request: Any, *args: Any, **kwargs: Any) -> Any:
        if info.state == states.RETRY:
            return handle_error_state(info, task, request, *args, **kwargs)

        down = _excuse(task, request, info.retval)
        if not down or not task.acks_late:
            if down:
                log.error("task %s failed in an outage, and cannot return to its queue: it has acks_late=False", request.id)
            setattr(request, _OWN_FAILURE, True)  # Celery calls this again if the backend or a failure handler raises
            try:
                return handle_error_state(info, task, request, *args, **kwargs)
            except StoreDown:  # a shutdown has ended the wait to store FAILURE
                raise Reject(describe(info.retval), requeue=False)

        info.state = states.REJECTED
        try:
            raise down
        except StoreDown:
            if task.request is not request:  # after an error outside the task's body, Celery ignores our result
                raise
            return ExceptionInfo(internal=True)

    def watch_discards(handle: Callable[..., Any]) -> Callable[..., Any]:
        @wraps(handle)
        def on_discard(info: Any, task: Any, request: Any, **kwargs: Any) -> None:
            handle(info, task, request, **kwargs)

            error = info.retval
            down = error.args != ("Replaced by new task",) and _excuse(task, request, error)
            if info.state == states.IGNORED and (failure := getattr(request, STORED_FAILURE, None)):
                setattr(error, STORED_FAILURE, failure)
            elif down and down is not error:
                setattr(error, GIVE_BACK, down)

        return on_discard

    Task.retry = on_retry
    TraceInfo.handle_error_state = on_error
    TraceInfo.handle_reject = watch_discards(TraceInfo.handle_reject)
    TraceInfo.handle_ignore = watch_discards(TraceInfo.handle_ignore)
