"""Prints a producer's CPU time in microseconds for each job, as JSON: a list of interleaved rounds for each URL.

Usage: python_producers.py AT_ONCE URL URL, for asyncio. With 0 as AT_ONCE, each job gets a new blocking client.
"""
import asyncio
import json
import sys
import time
from collections.abc import Awaitable, Callable

import redis.asyncio

import qserver

ROUNDS, BODY = 31, b"x" * 100


def producer(url: str, at_once: int) -> Callable[[], Awaitable[object]]:
    async def connect() -> None:
        with qserver.Client(url) as client:
            client.enqueue("jobs", BODY)

    if not at_once:
        return connect

    enqueue = redis.asyncio.from_url(url).lpush if url.startswith("redis:") else qserver.AsyncClient(url).enqueue
    if at_once == 1:
        return lambda: enqueue("jobs", BODY)
    return lambda: asyncio.gather(*(enqueue("jobs", BODY) for _ in range(at_once)))


async def main(at_once: int, urls: list[str]) -> None:
    steps = {0: 8, 1: 300}.get(at_once, 12)
    producers = [(producer(url, at_once), []) for url in urls]
    for number in range(1 + ROUNDS):
        for step, micros in producers[::-1] if number % 2 else producers:
            start = time.process_time()
            for _ in range(steps):
                await step()
            micros.append((time.process_time() - start) * 1e6 / steps / max(at_once, 1))
    print(json.dumps([micros[1:] for _, micros in producers]))  # the first round warms up


asyncio.run(main(int(sys.argv[1]), sys.argv[2:]))
