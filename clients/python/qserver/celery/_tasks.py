"""Gives a worker's tasks late acks, and records why they fail."""

import inspect
from typing import Any

from celery.app.annotations import resolve_all
from celery.exceptions import Ignore, Reject, Retry
from celery.worker import request
from kombu.exceptions import OperationalError
from kombu.utils.imports import symbol_by_name

from .._commands import MAX_REASON, describe
from ..errors import Error


def mix_in(ours: type, configured: type | str) -> type:
    """Returns a class that adds our behavior to the one that the application has configured."""
    base: type = symbol_by_name(configured)
    return base if issubclass(base, ours) else type(base.__name__, (ours, base), {})


def adapt_task(task: Any, standard_pool: bool) -> None:
    if not _chose_acks_late(task):
        task.acks_late = True
    if task.reject_on_worker_lost is None:
        task.reject_on_worker_lost = True
    task.Request = mix_in(Request, task.Request)
    run = getattr(task, "_orig_run", task.run)  # autoretry_for wraps the function
    lazy = inspect.iscoroutinefunction(run) or inspect.isgeneratorfunction(run) or inspect.isasyncgenfunction(run)
    if lazy and standard_pool and type(task).__call__.__module__.startswith("celery."):
        task.run = _unfinished


def _unfinished(*args: object, **kwargs: object) -> None:
    raise TypeError("the task would return unfinished work: Celery does not run coroutines or generators")


def _chose_acks_late(task: Any) -> bool:
    """Reports whether acks_late comes from the application, and not from Celery's default."""
    for cls in type(task).__mro__:
        for name, value in vars(cls).items():
            if name == "__bound__":  # Task.bind adds this attribute before it copies the defaults
                break
            if name == "acks_late" and value is not None:
                return True
    app = task.app
    names = "task_acks_late", "CELERY_ACKS_LATE", f"{app.namespace}_task_acks_late", f"{app.namespace}_TASK_ACKS_LATE".upper()
    configured = any(name in source for source in (app.conf.changes, app.loader.conf or {}, app._preconf) for name in names)
    return configured or any("acks_late" in source for source in (vars(task), *resolve_all(app.annotations, task)))


class Request(request.Request):
    cancelled = False  # by a cold shutdown

    def __init__(self, message: Any, **kwargs: Any) -> None:
        # Celery defers acks to its event loop, which other threads do not wake and a solo task blocks. Ours are thread-safe.
        kwargs.update(on_ack=message.ack_log_error, on_reject=message.reject_log_error)
        super().__init__(message, **kwargs)

    def on_accepted(self, *args: Any, **kwargs: Any) -> None:
        self.message.started = True
        super().on_accepted(*args, **kwargs)

    def on_timeout(self, soft: bool, timeout: float) -> None:
        if not soft:
            self.message.failure = f"TimeLimitExceeded: the task exceeded its time limit of {timeout} seconds"
        try:
            super().on_timeout(soft, timeout)
        finally:
            if not soft:  # with gevent, no other callback follows to settle the message
                self.reject(requeue=not self.task.acks_on_failure_or_timeout)

    def cancel(self, *args: Any, **kwargs: Any) -> None:
        self.cancelled = True
        super().cancel(*args, **kwargs)

    def on_failure(self, exc_info: Any, *args: Any, **kwargs: Any) -> None:
        error = exc_info.exception
        if type(error).__name__ == "ExceptionWithTraceback":  # billiard's wrapper, unless the error was pickled
            error = error.exc
        if not isinstance(error, (Retry, Ignore)):
            self.message.failure = f"{describe(error.with_traceback(None))}\n{exc_info.traceback[-MAX_REASON // 2:]}"
        if isinstance(error, Reject) and isinstance(error.reason, (Error, OperationalError)):
            error.requeue = True  # Task.retry could not enqueue the next try, so this message takes its place
        try:
            super().on_failure(exc_info, *args, **kwargs)
        except MemoryError:
            self.reject(requeue=True)
            raise
