"""Reserving jobs from lists of queues of any length."""

import json
import time
from collections.abc import Sequence

from . import _batches as batches
from . import _commands as commands
from ._connection import checked
from ._pool import Pool, Resend
from .errors import Error
from .records import Job, Reserved

Queues = tuple[str, ...]  # in priority order
_MAX_REQUEST = 32 << 10  # gets must fit in the socket buffers, because their replies need not
_POLL = 0.2  # seconds between rounds through a list of queues that is too long for one waiting get


def reserve_batch(
    pool: Pool, orders: Sequence[Queues], wait: float, lease: float, process: str = "", probe: bytes = b"",
    retry: bool = False,
) -> list[Job]:
    """Reserves up to one job for each ordering of the same queues, and waits only for the first.

    process is a token. It tells the server that the jobs reserved with it crash together, and run in several slots, of
    which a suspect may occupy only one.
    probe is a command to run after the gets, in the same round trip.
    """
    if pool.url.prefix:
        stored = {queues: tuple(map(pool.url.stored_name, queues)) for queues in set(orders)}
        orders = [stored[queues] for queues in orders]

    groups = commands.groups(orders[0])
    if len(groups) == 1:
        return _pipeline(pool, orders, wait, lease, process, probe, retry)

    deadline = time.monotonic() + wait
    while True:
        for group in groups:
            if jobs := _pipeline(pool, [group] * len(orders), 0, lease, process, probe, retry):
                return jobs
        if (left := deadline - time.monotonic()) <= 0:
            return []
        time.sleep(min(left, _POLL))


def _pipeline(
    pool: Pool, orders: Sequence[Queues], wait: float, lease: float, process: str, probe: bytes, retry: bool,
) -> list[Job]:
    request = list(commands.reserve(orders[0], wait, lease, process))
    max_gets = _MAX_REQUEST // sum(len(command) for command in request)
    for queues in orders[1:max_gets]:
        request += commands.reserve(queues, 0, lease, process)

    send = pool.retrying if retry else pool.once
    replies = send([*request, probe] if probe else request, wait, Resend.ALL, lease)
    probed = replies.pop() if probe else None
    checked(replies[0])

    jobs: list[Job] = []
    for queues, reply, details in zip(orders, replies[::2], replies[1::2]):
        if isinstance(reply, Error) or reply[0][0] != b"VA":
            continue

        receipt = int(reply[0][2][1:])
        if isinstance(details, Error):
            details = pool.call(commands.info(queues, receipt))

        info = json.loads(details[1].decode() or "{}")
        if info.get("receipt") == receipt:  # otherwise the reservation has already ended
            queue = info.get("queue", queues[0]).removeprefix(pool.url.prefix)
            job = Reserved(queue, reply[1], info["id"], receipt, info["deliveries"], info["trace"], info["error"])
            job.names = info.get("group", ""), info.get("key", "")
            job.ordered = info.get("group_limit") == "ordered"
            job.at_limit = info.get("at_limit", False)
            job.max_deliveries = info.get("max_deliveries", 0)
            job.enqueued_ms, job.probed = info["enqueued_ms"], probed
            if "batch" in info:
                job.member_of = info["batch"].removeprefix(pool.url.prefix)
            if "batch_result" in info:
                job.callback_of = batches.status(pool.url, info["batch_result"])
            jobs.append(job)
    return jobs
