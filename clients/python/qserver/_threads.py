"""Lets an event loop, or the program's exit, wait for a thread."""

import asyncio
import os
import threading
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from typing import TypeVar

_T = TypeVar("_T")


def on_loop(future: Future[_T], loop: asyncio.AbstractEventLoop) -> asyncio.Future[_T]:
    """Like asyncio.wrap_future, which under gevent can mistake another thread for the loop's and leave the loop asleep."""
    def copy() -> None:
        if future.cancelled() or wrapper.cancelled():
            wrapper.cancel()
        elif (error := future.exception()) is not None:
            wrapper.set_exception(error)
        else:
            wrapper.set_result(future.result())

    def wake(_: object) -> None:
        with suppress(RuntimeError):  # the loop is closed
            loop.call_soon_threadsafe(copy)

    wrapper: asyncio.Future[_T] = loop.create_future()
    wrapper.add_done_callback(lambda _: future.cancel())  # no effect on a call that has started
    future.add_done_callback(wake)
    return wrapper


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
    return on_loop(future, loop)


def before_pools_close(call: Callable[[], None]) -> None:
    """Like atexit.register, whose calls come only after concurrent.futures has begun to refuse work."""
    # These imports register the calls that do so, and the last to be registered runs first.
    from concurrent.futures import process, thread  # noqa: F401

    pid = os.getpid()  # multiprocessing's forked children make these calls too
    threading._register_atexit(lambda: call() if os.getpid() == pid else None)  # type: ignore[attr-defined]
