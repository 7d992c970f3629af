"""The client for asyncio programs."""

import asyncio
import contextvars
from collections.abc import Callable, Coroutine
from datetime import datetime, timedelta
from functools import partial, wraps
from typing import Any, Concatenate, ParamSpec, Self, TypeVar

from ._connection import Reply
from ._executor import Executor
from ._pipeline import MAX_BYTES, Pipeline
from ._pool import MAX_CONNECTIONS, BusyPool
from ._privacy import private, private_async
from ._threads import in_daemon_thread, on_loop
from .client import Client, is_added, message_id
from .errors import Error
from .records import GroupedMessage
from .url import URL

_P = ParamSpec("_P")
_T = TypeVar("_T")


def _awaitable(
    method: Callable[Concatenate[Client, _P], _T],
) -> Callable[Concatenate["AsyncClient", _P], Coroutine[Any, Any, _T]]:
    @wraps(method)
    async def call(self: "AsyncClient", /, *args: _P.args, **kwargs: _P.kwargs) -> _T:
        return await self._call(lambda client: method(client, *args, **kwargs))

    return private_async(call)


class AsyncClient:
    """Has Client's methods for producers. It belongs to no event loop, and is safe across threads and forks.

    A canceled call may still take effect.
    """

    @private
    def __init__(self, url: str | URL | None = None) -> None:
        self._client = Client(url)
        self.url = self._client.url
        # In an outage, calls would fill the loop's default executor, which also looks up names.
        self._executor = Executor(MAX_CONNECTIONS)
        self._pipeline = Pipeline(self._client._pool, self._executor)

    enqueue_many = _awaitable(Client.enqueue_many)
    add_many = _awaitable(Client.add_many)
    counts = _awaitable(Client.counts)
    purge = _awaitable(Client.purge)
    cancel = _awaitable(Client.cancel)
    open_batch = _awaitable(Client.open_batch)
    close_batch = _awaitable(Client.close_batch)
    abort_batch = _awaitable(Client.abort_batch)
    cancel_batch = _awaitable(Client.cancel_batch)
    batch_info = _awaitable(Client.batch_info)
    ping = _awaitable(Client.ping)

    @private_async
    async def enqueue(
        self, queue: str, body: bytes | str, *, delay: float | timedelta | None = None, priority: int | None = None,
        ttl: float | timedelta | None = None, dedup: str | int | None = None, trace: str | None = None,
        group: str | int | None = None, group_limit: int | str | None = None, key: str | int | None = None,
        batch: str | None = None, at: datetime | None = None,
    ) -> int | None:
        """See Client.enqueue."""
        message = GroupedMessage(
            queue, body, delay, priority, ttl, dedup, trace, group=group, group_limit=group_limit, key=key, batch=batch,
            at=at,
        )
        return message_id(queue, await self._send(message, unique=False))

    @private_async
    async def add(self, queue: str, body: bytes | str, *, key: str | int, **options: Any) -> bool:
        """See Client.add."""
        return is_added(queue, await self._send(GroupedMessage(queue, body, key=key, **options), unique=True))

    async def close(self) -> None:
        """Waits for the calls in progress, and then ends the threads and connections. The client remains usable."""
        def close() -> None:
            self._pipeline.close()
            self._client.close()

        await in_daemon_thread(close, asyncio.get_running_loop())

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def _send(self, message: GroupedMessage, unique: bool) -> Reply | Error:
        if isinstance(message.body, (bytes, bytearray, str)) and len(message.body) > MAX_BYTES:
            return await self._call(lambda client: client._send(message, unique))
        return await self._pipeline.send(self._client._enqueue_command(message, unique))

    async def _call(self, method: Callable[[Client], _T]) -> _T:
        """Waits for a thread as long as Client waits for a connection, and then fails in the same way."""
        future = self._executor.submit(partial(contextvars.copy_context().run, method, self._client))
        expired = False

        def expire() -> None:
            nonlocal expired
            expired = not future.done() and future.cancel()  # a call that has started cannot be canceled

        loop = asyncio.get_running_loop()
        timer = loop.call_later(max(self.url.retry, self.url.timeout), expire)
        try:
            return await on_loop(future, loop)
        except asyncio.CancelledError:
            if not expired or (task := asyncio.current_task()) and task.cancelling():
                raise
        finally:
            timer.cancel()

        busy = Client(self.url)
        busy._pool = BusyPool(self.url)
        return method(busy)
