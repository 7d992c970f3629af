"""The qserver-worker command."""

import argparse
import asyncio
import importlib
import logging
import os
import runpy
import sys
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from ._privacy import mask_arguments
from ._shutdown import GRACE, Shutdown
from .errors import Error
from .url import URL
from .worker import Worker


def load_handler(target: str) -> Callable[[Any], object]:
    """Loads FILE[:FUNCTION] or MODULE[:FUNCTION]. The function defaults to work."""
    source, _, name = (target, "", "") if os.path.isfile(target) else target.partition(":")
    name = name or "work"

    # The module may bind connections to the loop that will run its jobs.
    asyncio.set_event_loop(asyncio.new_event_loop())
    if os.path.isfile(source):
        sys.path.append(os.path.dirname(os.path.abspath(source)))
        names = runpy.run_path(source)
    elif source.endswith(".py"):
        sys.exit(f"qserver-worker: no such file: {source}")
    else:
        sys.path.insert(0, os.getcwd())
        try:
            names = vars(importlib.import_module(source))
        except ModuleNotFoundError as error:
            if not f"{source}.".startswith(f"{error.name}."):  # one of the handler's own imports
                raise
            sys.exit(f"qserver-worker: no such file or module: {source}; the handler comes before the queues")

    handler: Callable[[Any], object] | None = names.get(name)
    if not callable(handler):
        sys.exit(f"qserver-worker: {source} defines no function {name}")
    return handler


def _exit_when_overdue(shutdown: Shutdown) -> None:
    """Ends a process that an abandoned handler or its threads keep alive. The worker has released their jobs by then."""
    while not shutdown.overdue(GRACE + 2):
        time.sleep(1)
    with suppress(Exception):
        sys.stdout.flush()
    os._exit(1)


def serve(**options: Any) -> None:
    """Runs a Worker with these arguments, and exits with a message if it cannot work."""
    logging.basicConfig(format="%(asctime)s %(levelname)s %(message)s")
    if not (log := logging.getLogger("qserver")).level:
        log.setLevel(min(log.getEffectiveLevel(), logging.INFO))  # for the start line

    try:
        worker = Worker(**options)
        threading.Thread(target=_exit_when_overdue, args=(worker._shutdown,), name="qserver-exit", daemon=True).start()
        worker.run()
    except (Error, ValueError, ChildProcessError) as error:
        sys.exit(f"qserver-worker: {error}")


def main() -> None:
    parser = argparse.ArgumentParser(
        prog="qserver-worker", description="Runs queued jobs.", argument_default=argparse.SUPPRESS,
    )
    parser.add_argument("--url", help="server URL (default: QSERVER_URL, or 127.0.0.1:11211)")
    parser.add_argument("--concurrency", type=int, metavar="N", help="jobs to run at once (default: 1)")
    parser.add_argument(
        "--lease", type=float, metavar="S", help="seconds until a lost worker's job is released (default: 30)",
    )
    parser.add_argument(
        "--timeout", type=float, metavar="S", help="seconds until a running job is stopped and fails (default: none)",
    )
    parser.add_argument(
        "--backoff", type=float, metavar="S", help="first retry delay in seconds (default: the queue's, or 5)",
    )
    parser.add_argument(
        "--shutdown-timeout", type=float, metavar="S",
        help="seconds after SIGTERM until running jobs are interrupted and released (default: none)",
    )
    parser.add_argument("--name", help="name on the dashboard (default: HOST:PID)")
    parser.add_argument(
        "handler", metavar="HANDLER", help="FILE[:FUNCTION] or MODULE[:FUNCTION]; the function defaults to work",
    )
    parser.add_argument(
        "queues", metavar="QUEUE", nargs="+", help="queues in priority order, separated by spaces or commas",
    )

    options = vars(parser.parse_args())
    mask_arguments()
    if options.get("url"):  # an error tracker would record the text, but finds no password in a URL
        try:
            options["url"] = URL.parse(options["url"])
        except ValueError as error:
            sys.exit(f"qserver-worker: {error}")

    options["queues"] = ",".join(options["queues"]).split(",")
    serve(handler=load_handler(options.pop("handler")), **options)
