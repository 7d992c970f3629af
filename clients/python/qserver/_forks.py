"""Keeps the processes that a job forks from acting as the worker, and the worker's own from staying stopped."""

import logging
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
    """Returns a signal handler that calls stop.

    In a forked child, the signal has its default effect, which multiprocessing needs.
    """
    pid = os.getpid()

    def handle(number: int, _: object) -> None:
        if os.getpid() == pid:
            stop()
        else:
            signal.signal(number, signal.SIG_DFL)
            signal.raise_signal(number)

    return handle


def resume(child: int, role: str) -> None:
    """Continues a child process, in case a signal has stopped it.

    Under gevent, and without waitid, that cannot be seen and logged.
    """
    with suppress(ChildProcessError, ProcessLookupError):  # it has exited
        if hasattr(os, "waitid") and os.waitid(os.P_PID, child, os.WSTOPPED | os.WNOHANG):
            logging.getLogger("qserver").warning("%s (process %d) was stopped by a signal; resuming it", role, child)
        os.kill(child, signal.SIGCONT)


def call_job(job: Callable[[], _T]) -> _T:
    """Calls job.

    A forked child that leaves it, for example through sys.exit, ends here and so cannot settle the job.
    """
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
