"""Keeps a worker from using up its backlog while a store of the application does not accept writes.

A worker whose broker lives in that store gets no tasks meanwhile. On qserver, they keep arriving. Whichever process
sees a task fail therefore asks the stores, and marks one that refuses as down. From then on the worker starts no task,
until a thread of its main process finds the store writable.
"""

import math
import os
import threading
import time
from collections import Counter
from collections.abc import Callable
from functools import cache, wraps
from typing import Any

from billiard.einfo import ExceptionInfo
from celery import states
from celery.app.trace import TraceInfo
from celery.exceptions import Reject, SoftTimeLimitExceeded

from .._keeper import log
from ._options import is_configured
from ._stored_failures import stored_failure
from ._stores import DjangoDatabase, Store, default_database, shared_flag, store_of_backend

_OUTAGE = "_qserver_outage"  # an attribute of the app
_GIVE_BACK = "_qserver_give_back"  # an attribute of an exception, because nothing else leaves a child process
_POLL = 0.1  # seconds between looks at the memory that the processes share
_REMINDER = 60
_MAX_EXCUSES = 5  # a task may cause the outage itself, as by filling Redis, and must not be repeated for ever


class StoreDown(Reject):
    """Takes the place of a task's outcome. The task returns to its queue without using an attempt."""


def must_give_back(error: object) -> bool:
    return isinstance(error, StoreDown) or getattr(error, _GIVE_BACK, False)


def outage_of(app: Any) -> "Outage | None":
    """Returns None outside a worker."""
    return getattr(app, _OUTAGE, None)


class Outage:
    """The stores of one worker. Create it before the pool forks."""

    def __init__(self, app: Any, stopping: Callable[[], bool]) -> None:
        self._stopping, self._stopped, self._main = stopping, shared_flag(), os.getpid()
        self._locks: dict[int, threading.Lock] = {}  # by process, because a child may inherit one that is held
        self._found_writable: dict[Store, float] = {}  # when the latest successful probe began
        self._backends: dict[tuple[type, str | None], Store | None] = {}  # each thread has its own instance
        self._stores: list[Store] = []
        self._excuses: Counter[str] = Counter()  # by task ID

        if app.conf.broker_transport_options.get("wait_for_stores", True):
            self._find_stores(app)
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

        self._stores = [database, *backends] if (database := default_database()) else backends

    def store_of(self, backend: Any) -> Store | None:
        return self._backends.get((type(backend), backend.url))

    def active(self) -> bool:
        for store in self._stores:
            if store.status.down:
                return True
        return False

    def check(self) -> bool:
        """Reports whether a store that the application uses is down."""
        return self.active() or any(self.is_down(store) for store in self._stores if store.status.used)

    def check_after(self, error: BaseException) -> bool:
        """Reports whether an outage can explain the error of the calling thread's task."""
        for store in self._stores:
            store.note_failure(error)
        return self.check() or any(store.drop_stale_connection() for store in self._stores)

    def excuses(self, task_id: str, error: BaseException) -> bool:
        """Reports whether the failed task should return to its queue."""
        if not self.check_after(error):
            return False

        self._excuses[task_id] += 1
        return self._excuses[task_id] <= _MAX_EXCUSES

    def is_down(self, store: Store) -> bool:
        """Threads that fail together share a probe, or else they could use up the store's connections."""
        asked = time.monotonic()
        with self._locks.setdefault(os.getpid(), threading.Lock()):
            if store.status.down:
                return True
            if self._found_writable.get(store, -math.inf) > asked:
                return False

            began = time.monotonic()
            if reason := store.ask():
                store.mark_down(reason)
                return True
            self._found_writable[store] = began
            return False

    def wait(self, store: Store) -> None:
        """Returns when the store is back. Raises StoreDown if the worker stops first."""
        while store.status.down:
            if self._stopping() or self._stopped.value or self._main not in (os.getpid(), os.getppid()):
                raise StoreDown(f"{store.name} does not accept writes, and the worker is stopping", requeue=True)
            try:
                time.sleep(_POLL)
            except BaseException as error:  # the task's time limit does not apply to the wait
                if not isinstance(error, SoftTimeLimitExceeded) and type(error).__module__ != "gevent.timeout":
                    raise

    def start(self, on_outage: Callable[[], None]) -> None:
        """Watches the stores in threads, which call on_outage when one goes down."""
        for store in self._stores:
            threading.Thread(target=self._watch, args=(store, on_outage), name="qserver-store", daemon=True).start()

    def stop(self) -> None:
        """Ends the threads, and the waits of all processes."""
        self._stopped.value = True

    def _watch(self, store: Store, on_outage: Callable[[], None]) -> None:
        baseline_due = store.needs_baseline
        while not self._stopped.value:
            if store.status.down:
                on_outage()
                self._outlast(store)
            elif baseline_due and store.status.used:
                baseline_due = False
                store.ask()
            time.sleep(_POLL)

    def _outlast(self, store: Store) -> None:
        reason: str | None = store.status.reason.decode(errors="ignore")
        pause, logged = _POLL, -math.inf
        while reason:
            if time.monotonic() - logged >= _REMINDER:
                logged = time.monotonic()
                log.warning(
                    "%s does not accept writes (%s), so the worker takes no jobs until it does", store.name, reason,
                )

            time.sleep(pause)
            pause = min(2 * pause, 1)
            if self._stopped.value:
                return
            reason = store.ask()

        log.warning("%s accepts writes again", store.name)
        store.status.outages += 1
        store.status.down = False


def postpone_time_limits(outage: Outage, pool: Any, timer: Any) -> None:
    """Restarts a time limit of the prefork pool that expires in an outage.

    The child may be waiting to store a result, and the task would run again if it were killed.
    """
    kill = pool.on_hard_timeout

    def on_hard_timeout(result: Any) -> None:
        if outage.active() and not result.ready():
            timer.call_after(result._timeout, on_hard_timeout, (result,))
        else:
            kill(result)

    pool.on_hard_timeout = on_hard_timeout


def _explains(task: Any, request: Any, error: BaseException) -> bool:
    outage = outage_of(task.app)
    if not outage or request.is_eager:
        return False
    return outage.excuses(request.id, error) or isinstance(error, StoreDown)


@cache
def _watch_tracer() -> None:
    """Hooks into the calls that Celery makes only for a task that has raised, before it runs any failure handler."""
    handle_error_state = TraceInfo.handle_error_state

    @wraps(handle_error_state)
    def on_error(info: Any, task: Any, request: Any, *args: Any, **kwargs: Any) -> Any:
        error = info.retval
        if info.state == states.RETRY:  # the next try has been sent
            failed = error.exc or error.__context__  # otherwise the task polls
            if failed and (outage := outage_of(task.app)) and not request.is_eager:
                outage.check_after(error)
        elif _explains(task, request, error) and task.acks_late:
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

    TraceInfo.handle_error_state = on_error
    TraceInfo.handle_reject = watch_discards(TraceInfo.handle_reject)
    TraceInfo.handle_ignore = watch_discards(TraceInfo.handle_ignore)
