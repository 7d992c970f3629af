"""Evaluates each job as an expression: see workers_unfinished_test.go."""
import asyncio
from collections.abc import AsyncIterator
from concurrent.futures import ThreadPoolExecutor  # noqa: F401 (jobs use it)

from qserver import Job


def late() -> None:
    raise RuntimeError("late failure")


async def coroutine(error: BaseException) -> None:
    await asyncio.sleep(0)
    raise error


async def stream() -> AsyncIterator[int]:
    yield 1


def work(job: Job) -> object:
    return eval(job.body)
