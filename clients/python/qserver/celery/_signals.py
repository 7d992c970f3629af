"""Keeps Celery's shutdown handlers from blocking an arbitrary greenlet."""

import signal
import traceback
from collections.abc import Callable
from types import FrameType
from typing import Any

from celery.platforms import EX_FAILURE
from celery.worker import state

from .._forks import call_job


def _in_task(frame: FrameType) -> bool:
    return any(caller.f_code is call_job.__code__ for caller, _ in traceback.walk_stack(frame))


def defer_shutdown_handlers(on_signal: Callable[[], None]) -> None:
    """Runs the handlers in a greenlet of their own, and calls on_signal at once.

    A cold shutdown waits for the tasks that it kills. That never ends if the interrupted greenlet holds a lock that
    they need, or is starting a task. A handler still runs at once inside a task, or if an earlier signal is waiting:
    that greenlet might never yield.
    """
    import gevent

    loop, waiting = gevent.get_hub().loop, False

    def wrap(handler: Callable[[int, FrameType | None], Any]) -> Callable[[int, FrameType | None], None]:
        def run(number: int) -> None:
            nonlocal waiting
            waiting = False
            # The handler may install others, for a repeated signal.
            loop.run_callback_threadsafe(defer_shutdown_handlers, on_signal)
            try:
                handler(number, None)
            except Exception:  # a closed standard output, say: Celery has not recorded the shutdown yet
                state.should_stop = EX_FAILURE
                raise

        def handle(number: int, frame: FrameType | None) -> None:
            nonlocal waiting
            on_signal()
            if waiting or (frame and _in_task(frame)):
                run(number)
            else:
                waiting = True
                loop.run_callback_threadsafe(gevent.spawn, run, number)

        return handle

    for number in signal.SIGTERM, signal.SIGINT, signal.SIGQUIT:
        if callable(handler := signal.getsignal(number)) and getattr(handler, "__module__", "") == "celery.apps.worker":
            signal.signal(number, wrap(handler))
