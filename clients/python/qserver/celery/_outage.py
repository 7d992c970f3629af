"""Keeps a worker from using up its backlog while a store of the application does not accept writes.

Whichever process sees a task fail asks the stores. If one refuses, the task is given back and the worker pauses. The
check can be wrong, so the tasks have the last word: every pause ends, a success refutes the check, and a task runs out
of give-backs. The task's message counts those; see GiveBacks.
"""

import ctypes
import math
import os
import sys
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import cache, partial, wraps
from typing import Any

from billiard.einfo import ExceptionInfo
from celery import Task, signals, states
from celery.app.trace import TraceInfo
from celery.exceptions import Reject, Retry, SoftTimeLimitExceeded

from .._commands import describe
from .._keeper import log
from ._give_backs import DELAYS, GiveBacks
from ._options import is_configured
from ._stored_failures import stored_failure
from ._stores import (
    DefaultDatabase, DjangoDatabase, OtherBackend, Store, causes, default_database, error_code, modules_of, shared,
    store_of_backend,
)

STARTED_AT = "qserver_started_at"  # a property of a task, on the monotonic clock
SPENT = "qserver_spent"  # a property of a task: it has no give-back left
WRITES_TO = "qserver_writes_to"  # a property of a task: the hint of the store that its note expects to be writable
_OUTAGE = "_qserver_outage"  # an attribute of the app
_GIVE_BACK = "_qserver_give_back"  # an attribute of an exception, because nothing else leaves a child process
_WITHHELD_RETRY = "_qserver_withheld_retry"  # an attribute of a request: the call that a give-back replaces
_POLL = 0.1  # seconds between looks at the memory that the processes share
_MINUTE = 60
_HINT_INTERVAL = 5  # seconds, because a new leader knows no hints
_EARLY_ACK_WAIT = 15 * _MINUTE  # from the start of an outage, for tasks that a failure would lose


class StoreDown(Reject):
    """Takes the place of a task's outcome. The task returns to its queue without using an attempt."""

    def __init__(self, reason: str, requeue: bool = True) -> None:
        super().__init__(reason.partition("\n")[0], requeue)
        self.modules: set[str] = set()  # those of the error that it replaces

    @classmethod
    def after(cls, error: BaseException) -> "StoreDown":
        if isinstance(error, StoreDown):
            return error

        replacement = cls(describe(error))
        replacement.modules = modules_of(error)
        return replacement


def reason_to_give_back(error: object) -> StoreDown | None:
    """Returns None unless the task's own process has decided to give it back."""
    return error if isinstance(error, StoreDown) else getattr(error, _GIVE_BACK, None)


def is_time_limit(error: BaseException) -> bool:
    return isinstance(error, SoftTimeLimitExceeded) or type(error).__module__ == "gevent.timeout"


def outage_of(app: Any) -> "Outage | None":
    """Returns None outside a worker."""
    return getattr(app, _OUTAGE, None)


class _Progress(ctypes.Structure):
    _fields_ = (
        ("succeeded_at", ctypes.c_double),
        ("paused_at", ctypes.c_double),
        ("pause", ctypes.c_double),  # seconds, or 0 if a task has succeeded since paused_at
        ("down_at", ctypes.c_double),  # when a store was last known to be down
        ("stopped", ctypes.c_bool),
    )


class Outage:
    """The stores of one worker. Create it before the pool forks."""

    def __init__(self, app: Any, stopping: Callable[[], bool]) -> None:
        self._stopping, self._main = stopping, os.getpid()
        self._progress: _Progress = shared(_Progress)
        self._locks: dict[int, threading.Lock] = {}  # by process, because a child may inherit one that is held
        self._harmless: dict[object, float] = {}  # by kind of error: when a check that passed last followed it
        self._backends: dict[tuple[type, str | None], Store | None] = {}  # each thread has its own instance
        self._stores: list[Store] = []
        self._needed_at: dict[Store, float] = {}  # when the main process last passed a task over because of it

        if app.conf.broker_transport_options.get("wait_for_stores", True):
            self._find_stores(app)
        if self._stores:
            signals.task_prerun.connect(_note_start)
            signals.task_success.connect(_note_success)
            signals.task_postrun.connect(_note_end)
        setattr(app, _OUTAGE, self)
        _watch_tracer()

    def _find_stores(self, app: Any) -> None:
        for name, task in app.tasks.items():
            key = type(task.backend), task.backend.url
            if key not in self._backends:
                self._backends[key] = store_of_backend(task.backend)
            if (store := self._backends[key]) and not task.ignore_result and not name.startswith("celery."):
                store.status.used = True
        backends = [store for store in self._backends.values() if store]

        configured = is_configured(app, "result_backend_always_retry", "CELERY_RESULT_BACKEND_ALWAYS_RETRY")
        if configured and not app.backend.always_retry:  # the application wants a task to fail with its backend
            self._backends.clear()
            if any(isinstance(store, DjangoDatabase) and store.alias == "default" for store in backends):
                return
            backends = []

        self._stores = [*backends, database] if (database := default_database()) else backends

    def store_of(self, backend: Any) -> Store | None:
        return self._backends.get((type(backend), backend.url))

    def down(self) -> list[Store]:
        """Returns the stores whose refusal stands. A success refutes it after a second, unless a result waits."""
        refuted_until = min(self._progress.succeeded_at, time.monotonic() - 1)
        return [
            store for store in self._stores if (status := store.status).used and status.refusing
            and (status.refused_at > refuted_until or status.awaited_at > status.accepted_at)
        ]

    def next_error(self, give_backs: GiveBacks, reason: StoreDown) -> str:
        """Returns a task's error with its next note. That names a store that is down, if possible the one to blame."""
        down = self.down() or self._stores
        store = max(down, key=lambda store: (store.blamed(reason.modules), store.status.refused_at))
        for_reads = isinstance(store, DefaultDatabase) and not (store.status.takes_writes or store.status.seen_writable)
        return give_backs.next_error(store.hint, reason.reason, for_reads)

    def paused(self) -> bool:
        if not self._stores:
            return False
        return time.monotonic() < self._progress.paused_at + (self._progress.pause or 1) and bool(self.down())

    def pause(self, request: Any) -> None:
        """Starts a pause, unless one is under way. It doubles if the failed task started after the previous one."""
        if not self.paused():
            factor = 2 if _property(request, STARTED_AT, 0) > self._progress.paused_at else 1
            self._progress.pause = min(factor * self._progress.pause or 1, _MINUTE)
            self._progress.paused_at = time.monotonic()

    def pass_over(self, previous_error: str, acks_late: bool) -> float:
        """The main process calls it before a task starts. It returns 0, or the delay with which to release it unrun."""
        if previous_error and (give_backs := GiveBacks(previous_error)).waits(self._last_success()):
            if any(self._holds_up(store, give_backs.expects_writes) for store in self._named(give_backs.store)):
                return DELAYS[give_backs.count - 1]

        if not acks_late:  # the server deletes it when it starts, so it must not be the one that tests the check
            for store in self._stores:
                status = store.status
                recent = status.used and status.refusing and time.monotonic() < status.refusing_since + _EARLY_ACK_WAIT
                replica = status.doubtful and not status.seen_writable  # a task has tried to write to it by mistake
                if recent and not replica and self._holds_up(store):
                    return DELAYS[0]
        return 0

    def _named(self, hint: str | None) -> list[Store]:
        """Returns the stores that a note can mean."""
        named = [store for store in self._stores if store.hint == hint]
        return [store for store in named if store.status.used] or named

    def _last_success(self) -> float:
        """Returns its Unix time, or 0."""
        succeeded_at: float = self._progress.succeeded_at
        return succeeded_at and time.time() - (time.monotonic() - succeeded_at)

    def _holds_up(self, store: Store, expects_writes: bool = False) -> bool:
        """Waits for a probe only if there is no fresh verdict. From then on, _watch keeps a refusal fresh."""
        status = store.status
        if not self._needed(store) and (status.refusing or time.monotonic() >= status.asked_at + 1):
            self.refuses(store, max_age=1, allow_full=True)

        holds_up = status.refusing or (expects_writes and status.doubtful)
        if holds_up:
            self._needed_at[store] = time.monotonic()
        return holds_up

    def _needed(self, store: Store) -> bool:
        """Reports whether tasks are being passed over because of a store. _watch then probes it every second."""
        recently = time.monotonic() < self._needed_at.get(store, -math.inf) + _MINUTE
        return recently and (store.status.refusing or store.status.doubtful)

    def excuses(self, request: Any, error: BaseException) -> bool:
        """Pauses the worker if a store is down, and reports whether the calling thread's task should be given back."""
        stale = [store for store in self._stores if store.note_failure(error) < self._progress.down_at]
        for store in stale:
            store.disconnect(store.backend)

        root, now = causes(error)[-1], time.monotonic()
        kind, oldest = (type(root), error_code(root)), max(now - _MINUTE, self._progress.down_at)
        max_age = 1 if self._harmless.get(kind, 0) > oldest else 0
        modules = modules_of(error)

        def refuses(store: Store) -> bool:  # other tasks' connections are of no use to one that could not get any
            return self.refuses(store, max_age, free=self._stores, allow_full=not store.blamed(modules))

        used = [store for store in self._stores if store.status.used]
        if any(map(refuses, sorted(used, key=lambda store: not store.blamed(modules)))):
            self.pause(request)
        elif any(refuses(store) or store.status.doubtful for store in self._unproven(request)):
            pass  # the verdict is this task's alone
        elif not stale and _property(request, STARTED_AT, math.inf) > self._progress.down_at:  # it met no outage
            self._harmless = {key: at for key, at in self._harmless.items() if at > oldest} | {kind: now}
            return False
        return not _property(request, SPENT, False)

    def _unproven(self, request: Any) -> list[Store]:
        """Returns the stores that a task's note expects to be writable, while this worker has no reason to."""
        named = self._named(_property(request, WRITES_TO, None))
        return [store for store in named if not (store.status.used and store.status.takes_writes)]

    def refuses(self, store: Store, max_age: float = 0, free: Sequence[Store] = (), allow_full: bool = False) -> bool:
        """Probes a store, unless it worked within max_age. If it refuses, disconnects from free and probes again.

        See Store.ask for allow_full.
        """
        since = time.monotonic() - max_age

        # Threads that fail together share a probe, or else they could use up the store's connections.
        with self._locks.setdefault(os.getpid(), threading.Lock()):
            if store in self.down():
                return True
            if store.status.accepted_at > since:
                return False

            if (reason := store.ask(allow_full)) and free:
                for each in free:
                    each.disconnect(each.backend)
                time.sleep(_POLL)  # a database takes a moment to notice
                reason = store.ask(allow_full)

            if reason:
                self._note_refusal(store, reason)
            return bool(reason)

    def _note_refusal(self, store: Store, reason: str) -> None:
        if not store.status.refusing:
            store.status.refusing_since = time.monotonic()
        store.status.note_reason(reason)
        store.status.refused_at = time.monotonic()
        if store.status.used:
            self._progress.down_at = store.status.refused_at

    def wait(self, store: Store, seconds: float) -> None:
        """Waits for some seconds, or only one if the store works by then. Raises StoreDown if the worker stops."""
        began = store.status.awaited_at = time.monotonic()
        while time.monotonic() < began + (seconds if store in self.down() else 1):
            if self._stopping() or self._progress.stopped or self._main not in (os.getpid(), os.getppid()):
                raise StoreDown(f"{store.name} does not accept writes, and the worker is stopping")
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
        for store in self._stores:
            if store.status.used and isinstance(store, OtherBackend):
                store.ask()  # to learn whether it permits the probe

        logged = hint = None
        hinted_at = logged_at = probed_at = -math.inf
        while not self._progress.stopped:
            now, down = time.monotonic(), self.down()
            awaited = down or [store for store in self._stores if self._needed(store)]
            if logged and not logged.status.refusing and not logged.status.doubtful:
                log.warning("%s accepts writes again", logged.name)
                logged = None
            if awaited and now >= logged_at + _MINUTE:
                logged, logged_at = awaited[0], now
                pauses = down and (self._progress.pause or not self._needed(logged))
                log.warning(
                    "%s does not accept writes (%s), so %s until it does", logged.name,
                    logged.status.reason.decode(errors="ignore"),
                    "the worker pauses between jobs" if pauses else "the jobs that need it wait",
                )

            wanted = awaited[0].hint if awaited else None
            if wanted != hint or (hint and now >= hinted_at + _HINT_INTERVAL):
                hint, hinted_at = wanted, now
                send_hint(hint)

            if now >= probed_at + 1:
                probed_at = now
                self._probe_again(down)
            if down:
                self._progress.down_at = time.monotonic() + _POLL
            time.sleep(_POLL)

    def _probe_again(self, down: list[Store]) -> None:
        """A refuted refusal is checked once a minute, or else the next outage would count as a part of this one."""
        for store in self._stores:
            if self._needed(store):
                if reason := store.ask(allow_full=True):  # no success refutes it, because those tasks are still waiting
                    self._note_refusal(store, reason)
            elif store in down or (store.status.refusing and time.monotonic() >= store.status.asked_at + _MINUTE):
                store.ask(allow_full=True)


def _note_start(sender: Any, **_: object) -> None:
    if properties := sender.request.properties:
        properties[STARTED_AT] = time.monotonic()


def _note_success(sender: Any, **_: object) -> None:
    if retry := vars(sender.request).get(_WITHHELD_RETRY):  # the task has swallowed StoreDown, so it will be acked
        with suppress(Retry):
            retry()
    elif (outage := outage_of(sender.app)) and not sender.request.is_eager:
        outage._progress.succeeded_at, outage._progress.pause = time.monotonic(), 0


def _note_end(sender: Any, **_: object) -> None:
    """It runs after Celery's own receiver, which may close Django's connections."""
    if outage := outage_of(sender.app):
        for store in outage._stores:
            store.note_end()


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


def _explains(task: Any, request: Any, error: BaseException) -> bool:
    outage = outage_of(task.app)
    if not outage or request.is_eager:
        return False
    return isinstance(error, StoreDown) or outage.excuses(request, error)


@cache
def _watch_tracer() -> None:
    """Hooks into the calls that Celery makes only for a task that has raised, before it runs any failure handler."""
    handle_error_state, retry = TraceInfo.handle_error_state, Task.retry

    @wraps(retry)
    def on_retry(task: Any, *args: Any, **kwargs: Any) -> Any:
        """Keeps a task that fails in an outage from using up its retries."""
        request = task.request
        error: Any = kwargs.get("exc") or sys.exc_info()[1]
        failed = isinstance(error, BaseException) and not request.called_directly
        if failed and _explains(task, request, error) and task.acks_late and kwargs.get("throw", True):
            setattr(request, _WITHHELD_RETRY, partial(retry, task, *args, **kwargs))
            raise StoreDown.after(error)
        return retry(task, *args, **kwargs)

    @wraps(handle_error_state)
    def on_error(info: Any, task: Any, request: Any, *args: Any, **kwargs: Any) -> Any:
        error = info.retval
        if info.state == states.RETRY or not _explains(task, request, error):
            return handle_error_state(info, task, request, *args, **kwargs)
        if not task.acks_late:
            log.error("task %s failed in an outage, and cannot return to its queue: it has acks_late=False", request.id)
            return handle_error_state(info, task, request, *args, **kwargs)

        info.state = states.REJECTED
        try:
            raise reason_to_give_back(error) or StoreDown.after(error)
        except StoreDown:
            if task.request is not request:  # after an error outside the task's body, Celery ignores our result
                raise
            return ExceptionInfo(internal=True)

    def watch_discards(handle: Callable[..., Any]) -> Callable[..., Any]:
        @wraps(handle)
        def on_discard(info: Any, task: Any, request: Any, **kwargs: Any) -> Any:
            result = handle(info, task, request, **kwargs)

            error = info.retval
            replaced = error.args == ("Replaced by new task",)
            failed = isinstance(error, Reject) or stored_failure(error) or (error.__context__ and not replaced)
            if failed and _explains(task, request, error) and not stored_failure(error):
                setattr(error, _GIVE_BACK, StoreDown.after(error.__context__ or error))
            return result

        return on_discard

    Task.retry = on_retry
    TraceInfo.handle_error_state = on_error
    TraceInfo.handle_reject = watch_discards(TraceInfo.handle_reject)
    TraceInfo.handle_ignore = watch_discards(TraceInfo.handle_ignore)
