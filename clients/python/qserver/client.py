"""The client. Times are in seconds."""

import json
import os
from collections.abc import Iterable, Iterator, Sequence
from datetime import datetime, timedelta
from typing import Any, Self

from . import _batches as batches
from . import _commands as commands
from ._connection import Reply, checked
from ._pool import MAX_PIPELINE, NOT_SENT, Pool, Resend
from ._privacy import private
from ._reserve import reserve_batch
from .errors import BatchExists, BatchNotFound, BulkError, Error, NotStored, OutcomeUnknown, TooLarge, Unavailable
from .records import BatchStatus, Counts, GroupedMessage, Job, Message
from .url import URL

_CHUNK_BYTES = 1 << 20


class Client:
    """Connects on first use, and is safe across threads and forks.

    Methods that take a job return False if its lease has ended.
    """

    @private
    def __init__(self, url: str | URL | None = None) -> None:
        self.url = url if isinstance(url, URL) else URL.parse(url)
        self._pool = Pool(self.url)

    @private
    def enqueue(
        self, queue: str, body: bytes | str, *, delay: float | timedelta | None = None, priority: int | None = None,
        ttl: float | timedelta | None = None, dedup: str | int | None = None, trace: str | None = None,
        group: str | int | None = None, group_limit: int | str | None = None, key: str | int | None = None,
        batch: str | None = None, at: datetime | None = None,
    ) -> int | None:
        """Returns the message ID, or None if the message was already stored, possibly by an earlier try of this call.

        A message with a key replaces the waiting one that has it. batch is a reference from open_batch.
        at replaces delay with a time, by this machine's clock. A past one means now.
        """
        message = GroupedMessage(
            queue, body, delay, priority, ttl, dedup, trace, group=group, group_limit=group_limit, key=key, batch=batch,
            at=at,
        )
        return message_id(queue, self._send(message, unique=False))

    @private
    def enqueue_many(self, messages: Iterable[Message] | Iterable[Message | GroupedMessage]) -> list[int | None]:
        """Validates all messages, then pipelines them and returns their IDs. Raises BulkError unless all are stored."""
        return list(self._store([(message, False) for message in messages]).values())

    @private
    def add(self, queue: str, body: bytes | str, *, key: str | int, **options: Any) -> bool:
        """Enqueues a message unless an unfinished one has its key, and returns whether it is stored.

        The options are enqueue's.
        """
        return is_added(queue, self._send(GroupedMessage(queue, body, key=key, **options), unique=True))

    @private
    def add_many(self, messages: Iterable[GroupedMessage]) -> list[bool]:
        """Like enqueue_many, but returns what add would for each message."""
        entries = [(message, True) for message in messages]
        stored = self._store(entries)
        return [index in stored for index in range(len(entries))]

    @private
    def reserve(self, queues: str | Sequence[str], *, wait: float = 0, lease: float = 30) -> Job | None:
        """Reserves a message from the first of the queues that has one."""
        jobs = reserve_batch(self._pool, [queue_tuple(queues)], wait, lease, retry=True)
        return jobs[0] if jobs else None

    @private
    def ack(self, job: Job) -> bool:
        """Deletes a finished job."""
        return self._succeeds(job, commands.ack(job))

    @private
    def ack_failed(self, job: Job, reason: str | BaseException) -> bool:
        """Deletes a job that failed and is handled elsewhere, and records the failure."""
        return self._succeeds(job, commands.ack_failed(job, reason))

    @private
    def fail(self, job: Job, reason: str | BaseException, *, backoff: float | None = None) -> bool:
        """Counts a failed attempt, and moves the job to the back.

        The backoff defaults to the queue's, or else to 5 seconds, doubling.
        """
        return self._succeeds(job, commands.fail(job.queue, job.receipt, reason, commands.backoff(backoff)))

    @private
    def bury(self, job: Job, reason: str | BaseException) -> bool:
        """Makes the job a dead letter."""
        return self._succeeds(job, commands.bury(job, reason))

    @private
    def requeue(self, job: Job, *, delay: float = 0) -> bool:
        """Releases the job without counting an attempt.

        With a delay it moves to the back, and otherwise keeps its position.
        """
        return self._succeeds(job, commands.requeue(job, delay))

    @private
    def extend(self, job: Job, lease: float = 30) -> bool:
        """Gives the job a new lease, starting now."""
        return self._succeeds(job, commands.extend(job.queue, job.receipt, lease))

    @private
    def counts(self, queue: str) -> Counts:
        """Returns zeros for an unknown queue."""
        words, _ = self._pool.call(f"me {self.url.stored_name(queue)}\r\n".encode())
        fields = dict(word.decode().split("=") for word in words[2:])
        return Counts(*(int(fields.get(name, 0)) for name in Counts._fields))

    @private
    def purge(self, queue: str) -> int:
        """Deletes all messages except dead letters, and returns their number. A purge is never repeated."""
        command = f"ma {self.url.stored_name(queue)} v Lpurge\r\n".encode()
        return int(self._once(command, f"purging {queue}")[1] or 0)

    @private
    def cancel(self, queue: str, key: str | int, *, running: bool = False) -> bool:
        """Deletes the waiting message that has this key, and returns whether there was one. It is never repeated.

        running includes the jobs that are reserved.
        """
        command = commands.cancel(self.url.stored_name(queue), key, running)
        words, _ = self._once(command, f"canceling {key!r} in {queue}")
        return words[0] == b"HD"

    @private
    def open_batch(
        self, queue: str, body: bytes | str, *, name: str | None = None, idle: float | timedelta | None = None,
        priority: int | None = None, trace: str | None = None,
    ) -> str:
        """Opens a batch whose callback is this message, and returns its reference. Raises BatchExists for a taken name.

        The server aborts an open batch that no job has joined for idle seconds, by default an hour.
        """
        name = os.urandom(16).hex() if name is None else batches.checked_name(name)
        callback = GroupedMessage(queue, body, priority=priority, trace=trace)
        [reply] = self._pool.store([commands.open_batch(self.url.stored_name(queue), name, callback, idle)])
        if _is_taken(reply):
            raise BatchExists(f"batch {queue}:{name} already exists: wait until it finishes, or use another name")
        if isinstance(reply, TooLarge):
            raise TooLarge("the callback exceeds 64 KiB or the server's -max-item-size")
        message_id(queue, reply)
        return f"{queue}:{name}"

    @private
    def close_batch(self, batch: str) -> None:
        """Declares that all members have been added. Raises BatchAborted or BatchNotFound."""
        self._end_batch(batch, "close")

    @private
    def abort_batch(self, batch: str) -> None:
        """Declares that the producer has failed. The members still run, and then the callback. Raises BatchNotFound."""
        self._end_batch(batch, "abort")

    @private
    def cancel_batch(self, batch: str) -> None:
        """Aborts the batch, cancels all its members, and refuses further ones. The callback still runs.

        Raises BatchNotFound, or PermissionDenied with the queues that the user may not clear. The others are cleared.
        """
        self._end_batch(batch, "cancel")

    @private
    def batch_info(self, batch: str) -> BatchStatus | None:
        """Returns None if the batch has finished, or was never opened."""
        words, body = self._pool.call(commands.batch_info(*batches.locate(self.url, batch)))
        return batches.status(self.url, json.loads(body)) if words[0] == b"VA" else None

    @private
    def ping(self) -> None:
        """Raises unless a server accepts the connection and the credentials."""
        self._pool.call(commands.PING)

    def close(self) -> None:
        """Closes idle connections. The client remains usable."""
        self._pool.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _send(self, message: GroupedMessage, unique: bool) -> Reply | Error:
        return self._pool.store([self._enqueue_command(message, unique)])[0]

    def _enqueue_command(self, message: Message | GroupedMessage, unique: bool = False, bulk: str = "") -> bytes:
        if not isinstance(message, GroupedMessage):
            message = GroupedMessage(*message)
        join = [] if message.batch is None else [commands.join_option(*batches.locate(self.url, message.batch))]
        return commands.enqueue(self.url.stored_name(message.queue), message, unique, bulk, join)

    def _end_batch(self, batch: str, action: str) -> None:
        command = commands.end_batch(*batches.locate(self.url, batch), action)
        (words, _), resent = self._pool.call_noting_resend(command)
        if words[0] != b"HD" and not resent:  # an earlier try may have let the batch finish
            raise BatchNotFound(f"no such batch: {batch} has finished, or was never opened")

    def _store(self, entries: Sequence[tuple[Message | GroupedMessage, bool]]) -> dict[int, int | None]:
        """Pipelines messages, each with whether it is unique. Returns the IDs of the stored ones by position."""
        stored: dict[int, int | None] = {}
        errors: dict[int, Error] = {}
        start, bulk = 0, os.urandom(8).hex()
        for chunk in _chunks([self._enqueue_command(*entry, bulk) for entry in entries]):
            for index, reply in enumerate(self._pool.store(chunk), start):
                try:
                    if not _is_taken(reply):
                        stored[index] = message_id(entries[index][0].queue, reply)
                except Error as error:
                    errors[index] = error

            if errors:
                failure = BulkError(stored, errors)
                raise failure from errors[failure._main_index()]
            start += len(chunk)
        return stored

    def _once(self, command: bytes, action: str) -> Reply:
        """Sends a command whose repetition could delete newer messages."""
        try:
            return checked(*self._pool.retrying([command], resend=Resend.NOT_EXECUTED))
        except OutcomeUnknown as error:
            raise OutcomeUnknown(f"the outcome of {action} is unknown: {error}") from error

    def _succeeds(self, job: Job, command: bytes) -> bool:
        return self._pool.call(commands.addressed(command, self.url.stored_name(job.queue)))[0][0] == b"HD"


def queue_tuple(queues: str | Sequence[str]) -> tuple[str, ...]:
    return (queues,) if isinstance(queues, str) else tuple(queues)


def _is_taken(reply: Reply | Error) -> bool:
    return not isinstance(reply, Error) and reply[0][0] == b"EX"


def is_added(queue: str, reply: Reply | Error) -> bool:
    if _is_taken(reply):
        return False
    message_id(queue, reply)
    return True


def message_id(queue: str, reply: Reply | Error) -> int | None:
    if isinstance(reply, Unavailable):
        if str(reply).startswith(NOT_SENT):
            raise OutcomeUnknown(str(reply))  # programs catch this class for every enqueue that meets an outage
        raise OutcomeUnknown(f"the outcome of the enqueue to {queue} is unknown: {reply}")

    words, _ = checked(reply)
    if words[0] != b"HD":
        raise NotStored(f"queue {queue} is full or paused")
    return int(words[1][1:]) or None


def _chunks(encoded: list[bytes]) -> Iterator[list[bytes]]:
    start = size = 0
    for end, command in enumerate(encoded, 1):
        size += len(command)
        if size >= _CHUNK_BYTES or end - start == MAX_PIPELINE or end == len(encoded):
            yield encoded[start:end]
            start, size = end, 0
