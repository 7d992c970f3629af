"""Keeps a worker from using up its backlog while a store of the application does not accept writes.

Whichever process sees a task fail asks the stores. If one refuses, the task is given back and the worker pauses. The
check can be wrong, so the tasks have the last word: every pause ends, a success refutes the check, and a task that
keeps failing while others succeed runs out of give-backs. The main process counts those, and tells the child what it
must know in the properties of the task's message.
"""

import ctypes
import math
import os
import sys
import threading
import time
from collections import OrderedDict
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import cache, partial, wraps
from typing import Any

from billiard.einfo import ExceptionInfo
from celery import Task, signals, states
from celery.app.trace import TraceInfo
from celery.exceptions import Reject, Retry, SoftTimeLimitExceeded

from .._keeper import log
from ._options import is_configured
from ._stored_failures import stored_failure
from ._stores import (
    DjangoDatabase, OtherBackend, Status, Store, causes, default_database, error_code, shared, store_of_backend,
)

_OUTAGE = "_qserver_outage"  # an attribute of the app
_GIVE_BACK = "_qserver_give_back"  # an attribute of an exception, because nothing else leaves a child process
_WITHHELD_RETRY = "_qserver_withheld_retry"  # an attribute of a request: the call that a give-back replaces
_TRIED_AT = "qserver_tried_at"  # a property of a task: when it went to the pool
_SPENT_AT = "qserver_spent_at"  # a property of a task that has had all its give-backs: when it last failed
_POLL = 0.1  # seconds between looks at the memory that the processes share
_MINUTE = 60
_HINT_INTERVAL = 5  # seconds, because a new leader knows no hints
_DELAYS = 4, 20, 100, 500, 2500  # seconds until a task returns, for each give-back that counts
_MAX_TASKS = 10000  # whose give-backs are remembered


class StoreDown(Reject):
    """Takes the place of a task's outcome. The task returns to its queue without using an attempt."""


def must_give_back(error: object) -> bool:
    return isinstance(error, StoreDown) or getattr(error, _GIVE_BACK, False)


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
        # By task ID: its count, when it last failed, and the start of the pause after which it was last passed over.
        self._give_backs: OrderedDict[str, tuple[int, float, float]] = OrderedDict()

        if app.conf.broker_transport_options.get("wait_for_stores", True):
            self._find_stores(app)
        if self._stores:
            signals.task_success.connect(_note_success)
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
            store for store in self._stores if (status := store.status).refused_at > status.accepted_at
            and (status.refused_at > refuted_until or status.awaited_at > status.accepted_at)
        ]

    def paused(self) -> bool:
        return time.monotonic() < self._progress.paused_at + (self._progress.pause or 1) and bool(self.down())

    def pause(self, request: Any) -> None:
        """Starts a pause, unless one is under way. It doubles if the failed task was tried after the previous one."""
        if not self.paused():
            factor = 2 if _property(request, _TRIED_AT, 0) > self._progress.paused_at else 1
            self._progress.pause = min(factor * self._progress.pause or 1, _MINUTE)
            self._progress.paused_at = time.monotonic()

    def pass_over(self, task_id: str) -> float:
        """The main process calls it for each task that arrives. It returns 0, or a delay after which to try it.

        A task that was given back may stay first in line, so it lets the others go ahead once after each pause.
        """
        if task_id not in self._give_backs or not self.down():
            return 0

        count, failed_at, passed_at = self._give_backs[task_id]
        self._give_backs[task_id] = count, failed_at, self._progress.paused_at
        return _DELAYS[0] if failed_at > self._progress.succeeded_at and passed_at < self._progress.paused_at else 0

    def label(self, task_id: str, properties: dict[str, Any]) -> None:
        """The main process calls it for each task that goes to the pool."""
        properties[_TRIED_AT] = time.monotonic()
        count, failed_at, _ = self._give_backs.get(task_id, (0, 0, 0))
        if count == len(_DELAYS):
            properties[_SPENT_AT] = failed_at

    def count_failure(self, task_id: str, given_back: bool) -> float:
        """The main process calls it for each task that fails. It returns the delay of a task that is given back."""
        count, failed_at, _ = self._give_backs.pop(task_id, (0, -math.inf, 0))
        if given_back and self._progress.succeeded_at > failed_at:
            count = min(count + 1, len(_DELAYS))
        if count:
            self._give_backs[task_id] = count, time.monotonic(), 0
        if len(self._give_backs) > _MAX_TASKS:
            self._give_backs.popitem(last=False)
        return 0 if self._stopping() else _DELAYS[count - 1]

    def excuses(self, request: Any, error: BaseException) -> bool:
        """Pauses the worker if a store is down, and reports whether the calling thread's task should be given back."""
        stale = [store for store in self._stores if store.note_failure(error) < self._progress.down_at]
        for store in stale:
            store.disconnect(store.backend)

        root, now = causes(error)[-1], time.monotonic()
        kind, oldest = (type(root), error_code(root)), max(now - _MINUTE, self._progress.down_at)
        max_age = 1 if self._harmless.get(kind, 0) > oldest else 0

        if any(self.refuses(store, max_age, free=self._stores) for store in self._stores if store.status.used):
            self.pause(request)
        elif not stale and _property(request, _TRIED_AT, math.inf) > self._progress.down_at:  # it met no outage
            self._harmless = {key: at for key, at in self._harmless.items() if at > oldest} | {kind: now}
            return False
        return bool(self._progress.succeeded_at < _property(request, _SPENT_AT, math.inf))

    def refuses(self, store: Store, max_age: float = 0, free: Sequence[Store] = ()) -> bool:
        """Probes a store, unless it worked within max_age. If it refuses, disconnects from free and probes again."""
        since = time.monotonic() - max_age

        # Threads that fail together share a probe, or else they could use up the store's connections.
        with self._locks.setdefault(os.getpid(), threading.Lock()):
            if store in self.down():
                return True
            if store.status.accepted_at > since:
                return False

            if (reason := store.ask()) and free:
                for each in free:
                    each.disconnect(each.backend)
                time.sleep(_POLL)  # a database takes a moment to notice
                reason = store.ask()

            if reason:
                store.status.reason = reason.encode(errors="replace")[:Status.reason.size]
                store.status.refused_at = self._progress.down_at = time.monotonic()
            return bool(reason)

    def wait(self, store: Store, seconds: float) -> None:
        """Waits for some seconds, or only one if the store works by then. Raises StoreDown if the worker stops."""
        began = store.status.awaited_at = time.monotonic()
        while time.monotonic() < began + (seconds if store in self.down() else 1):
            if self._stopping() or self._progress.stopped or self._main not in (os.getpid(), os.getppid()):
                raise StoreDown(f"{store.name} does not accept writes, and the worker is stopping", requeue=True)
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
            if logged and logged.status.accepted_at > logged.status.refused_at:
                log.warning("%s accepts writes again", logged.name)
                logged = None
            if down and now >= logged_at + _MINUTE:
                logged, logged_at = down[0], now
                log.warning(
                    "%s does not accept writes (%s), so the worker pauses between jobs until it does", logged.name,
                    logged.status.reason.decode(errors="ignore"),
                )

            wanted = down[0].hint if down else None
            if wanted != hint or (hint and now >= hinted_at + _HINT_INTERVAL):
                hint, hinted_at = wanted, now
                send_hint(hint)

            if down and now >= probed_at + 1:
                probed_at = now
                for store in down:
                    store.ask()
            if down:
                self._progress.down_at = time.monotonic() + _POLL
            time.sleep(_POLL)


def _note_success(sender: Any, **_: object) -> None:
    if retry := vars(sender.request).get(_WITHHELD_RETRY):  # the task has swallowed StoreDown, so it will be acked
        with suppress(Retry):
            retry()
    elif (outage := outage_of(sender.app)) and not sender.request.is_eager:
        outage._progress.succeeded_at, outage._progress.pause = time.monotonic(), 0


def _property(request: Any, name: str, default: float) -> Any:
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
            raise StoreDown(f"the task failed with {type(error).__name__} in an outage", requeue=True)
        return retry(task, *args, **kwargs)

    @wraps(handle_error_state)
    def on_error(info: Any, task: Any, request: Any, *args: Any, **kwargs: Any) -> Any:
        error = info.retval
        if info.state != states.RETRY and _explains(task, request, error) and task.acks_late:
            info.state = states.REJECTED
            try:
                raise StoreDown(f"the task failed with {type(error).__name__} in an outage", requeue=True)
            except StoreDown:
                if task.request is not request:  # after an error outside the task's body, Celery ignores our result
                    raise
                return ExceptionInfo(internal=True)
        return handle_error_state(info, task, request, *args, **kwargs)

    def watch_discards(handle: Callable[..., Any]) -> Callable[..., Any]:
        @wraps(handle)
        def on_discard(info: Any, task: Any, request: Any, **kwargs: Any) -> Any:
            result = handle(info, task, request, **kwargs)

            error = info.retval
            replaced = error.args == ("Replaced by new task",)
            failed = isinstance(error, Reject) or stored_failure(error) or (error.__context__ and not replaced)
            if failed and _explains(task, request, error) and not stored_failure(error):
                setattr(error, _GIVE_BACK, True)
            return result

        return on_discard

    Task.retry = on_retry
    TraceInfo.handle_error_state = on_error
    TraceInfo.handle_reject = watch_discards(TraceInfo.handle_reject)
    TraceInfo.handle_ignore = watch_discards(TraceInfo.handle_ignore)
