"""The caller's side of remote control: puts a command into each worker's mailbox, and collects the replies."""

import inspect
import json
import time
import traceback
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import wraps
from itertools import pairwise
from typing import Any
from uuid import uuid4

from click import ClickException
from kombu import serialization
from kombu.exceptions import OperationalError

from .._keeper import log
from ..errors import Error, PermissionDenied, Refused, Unavailable
from . import _heartbeats, _revocations
from ._directory import Directory, Entry
from ._internals import check_replacement

_GRACE = 30  # seconds after a caller's timeout until it counts as dead
_MAX_TIMEOUT = 86400
_REPEAT = 10  # seconds within which the same command counts as a repetition

_enabled_events_at: dict[str, float] = {}  # by directory, on the monotonic clock


class ControlUnavailable(Refused, NotImplementedError, ClickException):
    """It is a NotImplementedError, like the other features of Celery that this transport lacks.

    `celery` prints a ClickException without a traceback.
    """

    def __init__(self, message: str) -> None:
        ClickException.__init__(self, message)


def explain(directory: Directory, error: Error) -> str:
    """Returns why remote control is unavailable."""
    if isinstance(error, PermissionDenied):
        error = PermissionDenied(
            f"the user needs the permissions put,take={directory.pool.url.stored_name(directory.name)}*"
        )
    return f"remote control (status, inspect, control, revoke) is unavailable: {error}"


def pack(mailbox: Any, value: object, serializer: str | None = None, **header: object) -> bytes:
    """Returns a line of JSON, followed by the value in the application's serializer."""
    kind, encoding, data = serialization.dumps(value, serializer or mailbox.serializer)
    line = json.dumps({**header, "clock": mailbox.clock.forward(), "type": kind, "encoding": encoding})
    return b"%b\n%b" % (line.encode(), data.encode(encoding) if isinstance(data, str) else data)


def unpack(mailbox: Any, body: bytes) -> tuple[dict[str, Any], Any]:
    line, _, data = body.partition(b"\n")
    header = json.loads(line)
    mailbox.clock.adjust(header["clock"])
    accepted = serialization.prepare_accept_content(mailbox.accept)
    return header, serialization.loads(data, header["type"], header["encoding"], accepted)


def through_qserver(original: Callable[..., Any]) -> Callable[..., Any]:
    """Wraps kombu's Mailbox._broadcast, through which Celery sends every control command.

    Other brokers are unaffected.
    """
    check_replacement("Mailbox._broadcast", original, _broadcast)

    @wraps(original)
    def broadcast(mailbox: Any, *args: Any, **kwargs: Any) -> Any:
        transport = getattr(mailbox.connection, "transport", None)
        ours = mailbox.type == "fanout" and getattr(transport, "driver_name", None) == "qserver"
        return (_broadcast if ours else original)(mailbox, *args, **kwargs)

    return broadcast


def _broadcast(
    mailbox: Any, command: str, arguments: dict[str, Any] | None = None, destination: Any = None, reply: bool = False,
    timeout: float | None = 1, limit: int | None = None, callback: Callable[[Any], object] | None = None,
    channel: object = None, serializer: str | None = None, pattern: str | None = None, matcher: str | None = None,
) -> list[Any] | None:
    if destination is not None and not isinstance(destination, (list, tuple)):
        raise ValueError(f"invalid destination {destination!r}: expected a list or tuple of node names")
    if command == "election":  # Signature.election would otherwise lose its task
        raise ControlUnavailable("not supported by qserver: elections, because workers skip gossip")

    if limit is None and destination:
        limit = len(destination)
    if command == "revoke" and _revokes_a_chord_body():
        return None

    directory = mailbox.connection.default_channel.directory(mailbox.namespace)
    body = {
        "method": command, "arguments": arguments or {}, "destination": destination, "pattern": pattern,
        "matcher": matcher,
    }
    try:
        # Store a revocation first, so that a worker that is starting either finds it or is found.
        if not destination and not (pattern and matcher):
            _revocations.store(directory, command, arguments or {})

        workers = directory.workers(destination)
        if _repeats_enable_events(directory, command) and not reply:
            workers = directory.lacking(workers, command)

        call = _Call(mailbox, directory, workers)
        if not reply:
            call.send(body, serializer, None)
            return None
        timeout = _MAX_TIMEOUT if timeout is None else min(timeout, _MAX_TIMEOUT)
        return call.ask(body, serializer, timeout, limit, callback)
    except Unavailable as error:
        raise OperationalError(str(error)) from error
    except Refused as error:
        raise ControlUnavailable(explain(directory, error)) from error


def _repeats_enable_events(directory: Directory, command: str) -> bool:
    """Flower sends that command every five seconds, and the job log would record each copy.

    The first one goes to every worker, because their announcements can be out of date.
    """
    name, now = directory.pool.url.stored_name(directory.name), time.monotonic()
    if command == _heartbeats.DISABLE:
        _enabled_events_at.pop(name, None)
    if command != _heartbeats.ENABLE:
        return False

    previous = _enabled_events_at.get(name)
    _enabled_events_at[name] = now
    return previous is not None and now - previous < _REPEAT


def wake_workers(mailbox: Any, directory: Directory) -> None:
    """Asks for the heartbeats of the workers that send none yet."""
    workers = directory.lacking(directory.workers(None), _heartbeats.WAKE)
    _Call(mailbox, directory, workers).send({"method": _heartbeats.WAKE, "arguments": {}}, None, None)


def _revokes_a_chord_body() -> bool:
    """Reports whether Celery is revoking the group that a failed chord will never send, just before it fails the
    group's results.

    The workers would overwrite those failures with REVOKED, and an error here would leave them pending.
    """
    names = (frame.f_code.co_name for frame, _ in traceback.walk_stack(inspect.currentframe()))
    return ("revoke", "_handle_group_chord_error") in pairwise(names)


class _Call:
    def __init__(self, mailbox: Any, directory: Directory, workers: list[Entry]) -> None:
        self._mailbox, self._directory = mailbox, directory
        # The keys are tickets. A ticket is the job key of both the command and its reply.
        self._unanswered = {uuid4().hex: worker for worker in workers}

    def send(self, body: dict[str, Any], serializer: str | None, caller: Entry | None) -> None:
        directory, request = self._directory, []
        for ticket, worker in self._unanswered.items():
            packed = pack(self._mailbox, body, serializer, to=worker.id, caller=caller)
            request.append(directory.put(directory.mailbox(worker.slot), ticket, packed))
        directory.run(request)

    def ask(
        self, body: dict[str, Any], serializer: str | None, timeout: float, limit: int | None,
        callback: Callable[[Any], object] | None,
    ) -> list[Any]:
        directory = self._directory
        caller = directory.claim("reply", timeout + _GRACE)
        inbox, replies = directory.mailbox(caller.slot), []

        try:
            self.send(body, serializer, caller)
            for reply in self._replies(inbox, timeout):
                replies.append(reply)
                if callback:
                    callback(reply)
                if len(replies) == limit:
                    break
        finally:
            with suppress(Error):  # then a worker cleans up
                directory.release(caller)  # first: a worker takes back a reply that it sends after this
                directory.run([directory.cancel(inbox, ticket) for ticket in self._unanswered])
        return replies

    def _replies(self, inbox: str, timeout: float) -> Iterator[Any]:
        """Ends when every worker has replied, or none has for timeout seconds."""
        if not self._unanswered and timeout < _MAX_TIMEOUT:
            time.sleep(timeout)  # as on other brokers, so that a loop that waits for a worker does not spin

        deadline = time.monotonic() + timeout
        while self._unanswered and (left := deadline - time.monotonic()) > 0:
            for job in self._take(inbox, left):
                if self._unanswered.pop(job.key, None):
                    deadline = time.monotonic() + timeout
                    yield unpack(self._mailbox, job.body)[1]

    def _take(self, inbox: str, wait: float) -> list[Any]:
        try:
            jobs = self._directory.take((inbox,), wait)
        except Unavailable as error:
            log.debug("cannot read the replies of workers, retrying: %s", error)
            time.sleep(min(wait, 0.1))
            return []

        self._directory.ack(jobs)
        return jobs
