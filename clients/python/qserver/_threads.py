"""Lets an event loop, or the program's exit, wait for a thread."""

import asyncio
import os
import threading
from collections.abc import Callable
from concurrent.futures import Future


def in_daemon_thread(call: Callable[[], None], loop: asyncio.AbstractEventLoop) -> asyncio.Future[None]:
    """An executor's thread would be missing from the application's pool, and would keep the process from exiting."""
    def run() -> None:
        try:
            call()
        except BaseException as error:
            future.set_exception(error)
        else:
            future.set_result(None)

    future: Future[None] = Future()
    future.set_running_or_notify_cancel()
    threading.Thread(target=run, name="qserver", daemon=True).start()
    return asyncio.wrap_future(future, loop=loop)


def before_pools_close(call: Callable[[], None]) -> None:
    """Like atexit.register, whose calls come only after concurrent.futures has begun to refuse work."""
    # These imports register the calls that do so, and the last to be registered runs first.
    from concurrent.futures import process, thread  # noqa: F401

    pid = os.getpid()  # multiprocessing's forked children make these calls too
    threading._register_atexit(lambda: call() if os.getpid() == pid else None)  # type: ignore[attr-defined]
