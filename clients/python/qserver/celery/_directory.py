"""The queue in which workers and callers announce their mailboxes.

Remote control needs it, because the server has no broadcast.

An entry is a delayed message whose job key names a slot, such as worker.0, and so the mailbox celery.pidbox.worker.0.
Anyone can look a key up without reserving its message. The owner renews the entry, and cancels it at the end. If the
owner dies, the entry comes due, and a worker that receives it empties the mailbox. Slots are reused, so the number of
queues does not grow with the number of calls.
"""

import json
from collections.abc import Iterable, Iterator, Sequence
from itertools import count
from typing import Any, NamedTuple

from .. import _commands as commands
from .._connection import Reply, checked
from .._pool import MAX_PIPELINE, Pool
from .._reserve import reserve_batch
from ..errors import NotStored
from ..records import GroupedMessage, Job
from . import _heartbeats

_PAGE = 128  # worker slots that one lookup covers
_LEASE = 10
_TTL = 90  # seconds until a due message expires, in case no worker is left to delete it


class Entry(NamedTuple):
    slot: str
    id: int  # of the message, which tells the slot's successive owners apart


class Directory:
    def __init__(self, pool: Pool, name: str, retry: bool = True) -> None:
        self.pool, self.name = pool, name
        self._send = pool.retrying if retry else pool.once
        pool.url.stored_name(self.mailbox("worker.99999"))  # raises if the name leaves no room for the slots
        self.revoked = self.mailbox("revoked")

    def mailbox(self, slot: str) -> str:
        return f"{self.name}.{slot}"

    def put(self, queue: str, key: str, body: bytes | str = b"", delay: float = 0, unique: bool = False) -> bytes:
        message = GroupedMessage(queue, body, delay, ttl=delay + _TTL, key=key)
        return commands.enqueue(self.pool.url.stored_name(queue), message, unique)

    def cancel(self, queue: str, key: str) -> bytes:
        return commands.cancel(self.pool.url.stored_name(queue), key)

    def run(self, request: Sequence[bytes]) -> list[Reply]:
        """Pipelines commands that are safe to repeat, and raises the first error."""
        replies: list[Reply] = []
        for start in range(0, len(request), MAX_PIPELINE):
            replies += map(checked, self._send(request[start:start + MAX_PIPELINE]))

        if any(words[0] == b"NS" for words, _ in replies):
            raise NotStored("one of its queues is full or paused")
        return replies

    def look_up(self, queue: str, keys: Iterable[str]) -> dict[str, Any]:
        """Returns the server's descriptions of the keys that exist."""
        keys, stored = list(keys), self.pool.url.stored_name(queue)
        replies = self.run([commands.key_info(stored, key) for key in keys])
        return {key: json.loads(body) for key, (_, body) in zip(keys, replies) if body}

    def take(self, queues: tuple[str, ...], wait: float, limit: int = 1) -> list[Job]:
        return reserve_batch(self.pool, [queues] * limit, wait, _LEASE)

    def settle(self, job: Job, command: bytes) -> bytes:
        return commands.addressed(command, self.pool.url.stored_name(job.queue))

    def ack(self, jobs: Iterable[Job]) -> None:
        self.run([self.settle(job, commands.ack(job)) for job in jobs])

    def empty(self, slot: str) -> None:
        while jobs := self.take((self.mailbox(slot),), wait=0, limit=16):
            self.ack(jobs)

    def claim(self, kind: str, seconds: float) -> Entry:
        """Takes the first free slot."""
        return next(filter(None, (self._write(f"{kind}.{number}", seconds, unique=True) for number in count())))

    def renew(self, entry: Entry, seconds: float) -> Entry | None:
        """Returns None if the slot has been lost."""
        return self._write(entry.slot, seconds, unique=False) if self.holds(entry) else None

    def holds(self, entry: Entry) -> bool:
        found = self.look_up(self.name, [entry.slot]).get(entry.slot)
        return bool(found and found["id"] == entry.id and found["state"] != "reserved")

    def announce(self, entry: Entry, node: str, seconds: float) -> None:
        """Adds the keys by which callers find a worker: its name, the commands that are in effect, and the pages up to
        its slot, which may otherwise be empty.
        """
        pages = (f"page.{page + 1}" for page in range(int(entry.slot.removeprefix("worker.")) // _PAGE))
        keys = *_own_keys(entry.slot, node, _heartbeats.in_effect.copy()), *pages
        self.run([self.put(self.name, key, delay=seconds) for key in keys])

    def release(self, entry: Entry, node: str | None = None) -> None:
        if self.holds(entry):
            # A command can still be announced although it is no longer in effect.
            announced = (_heartbeats.WAKE, _heartbeats.ENABLE) if _heartbeats.in_effect else ()
            keys = [*_own_keys(entry.slot, node, announced), entry.slot] if node else [entry.slot]
            self.run([self.cancel(self.name, key) for key in keys])

    def workers(self, nodes: Sequence[str] | None) -> list[Entry]:
        """Returns the workers with these names, or all. Several workers can have one name."""
        entries = list(self._all_workers())
        if not nodes:
            return entries

        found = self.look_up(self.name, (_named(entry.slot, node) for entry in entries for node in nodes))
        return [entry for entry in entries if any(_named(entry.slot, node) in found for node in nodes)]

    def lacking(self, workers: list[Entry], command: str) -> list[Entry]:
        """Returns the workers that have not announced that a command is in effect."""
        found = self.look_up(self.name, (_obeying(worker.slot, command) for worker in workers))
        return [worker for worker in workers if _obeying(worker.slot, command) not in found]

    def _all_workers(self) -> Iterator[Entry]:
        for page in count(1):
            slots = [f"worker.{number}" for number in range((page - 1) * _PAGE, page * _PAGE)]
            found = self.look_up(self.name, [*slots, f"page.{page}"])
            yield from (Entry(slot, found[slot]["id"]) for slot in slots if slot in found)
            if f"page.{page}" not in found:
                return

    def _write(self, slot: str, seconds: float, unique: bool) -> Entry | None:
        [(words, _)] = self.run([self.put(self.name, slot, slot, seconds, unique)])
        if words[0] == b"EX":
            return None
        if message := int(words[1][1:]):
            return Entry(slot, message)

        found = self.look_up(self.name, [slot])  # a repeated enqueue returns no ID
        return Entry(slot, found[slot]["id"]) if found else None


def _named(slot: str, node: str) -> str:
    return f"{slot}:{node}"


def _obeying(slot: str, command: str) -> str:
    return f"{slot}+{command}"


def _own_keys(slot: str, node: str, in_effect: Iterable[str]) -> list[str]:
    return [_named(slot, node), *(_obeying(slot, command) for command in in_effect)]
