"""Keeps the processes that a job forks from acting as the worker."""

import os
import signal
import sys
import traceback
from collections.abc import Callable
from contextlib import suppress
from typing import TypeVar

STOP_SIGNALS = signal.SIGTERM, signal.SIGINT
_T = TypeVar("_T")


def stop_handler(stop: Callable[[], None]) -> Callable[[int, object], None]:
    """Returns a signal handler that calls stop. In a forked child, the signal has its default effect, which multiprocessing needs."""
    pid = os.getpid()

    def handle(number: int, _: object) -> None:
        if os.getpid() == pid:
            stop()
        else:
            signal.signal(number, signal.SIG_DFL)
            signal.raise_signal(number)

    return handle


def call_job(job: Callable[[], _T]) -> _T:
    """Calls job. A forked child that leaves it, for example through sys.exit, ends here and so cannot settle the job."""
    pid, status = os.getpid(), 0
    try:
        return job()
    except BaseException as error:
        if isinstance(error, SystemExit) and isinstance(error.code, int | None):
            status = error.code or 0
        elif os.getpid() != pid:
            status = 1
            traceback.print_exc()
        raise
    finally:
        if os.getpid() != pid:
            with suppress(Exception):
                sys.stdout.flush()
            os._exit(status)
