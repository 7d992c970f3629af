"""Validates arguments and encodes them as meta commands. Each command has exactly one reply.

Queue names are those on the server: see URL.stored_name. A command about a job gets that name from addressed.
"""

import hashlib
import math
import os
import re
import time
import traceback
from collections.abc import Sequence
from datetime import datetime, timedelta
from functools import lru_cache
from urllib.parse import quote

from .records import GroupedMessage, Job

MAX_DELAY = 10 * 365 * 86400
MAX_KEY = 250
MAX_RELATIVE_TIME = 30 * 86400  # the protocol reads larger numbers as Unix times
MAX_REASON = 4096
PING = b"version\r\n"
NO_OUTCOME = b""  # of a job whose reservation has ended already
_MAX_LIST = 8000  # bytes of queue names and separators; a line has at most 8 KiB
_MAX_NAME = 128  # bytes of a group name or job key
_NAME_PREFIX = 23  # characters that a longer one keeps
_UNNOTED_DELAY = 60  # seconds. Nothing else limits the repeats of a job that is given back without its note
_WORD = re.compile(r"[^\x00-\x20\x7f/]+")


def word(what: str, value: str, limit: int = MAX_KEY) -> str:
    if not _WORD.fullmatch(value) or len(value.encode()) > limit:
        raise ValueError(
            f"invalid {what} {value!r}: expected 1 to {limit} bytes without slashes, spaces or control characters"
        )
    return value


def _name_option(option: str, value: str | int) -> str:
    """Percent-encodes a group name or job key, and shortens a long one. All packages agree on the result."""
    if isinstance(value, bytes | None) or not (text := str(value)):
        raise ValueError(f"invalid {option} {value!r}: expected text of at least one character")
    if len(text.encode()) > _MAX_NAME:
        text = f"{text[:_NAME_PREFIX]}~{hashlib.sha256(text.encode()).hexdigest()[:32]}"
    return f"{option}={quote(text, safe='')}"


def _group_options(message: GroupedMessage) -> list[str]:
    names = ("group", message.group), ("key", message.key)
    options = [_name_option(option, value) for option, value in names if value is not None]
    if message.group_limit is not None:
        if not re.fullmatch("[1-9][0-9]*|ordered|none", str(message.group_limit)):
            raise ValueError(
                f"invalid group_limit {message.group_limit!r}: expected a positive integer, 'ordered' or 'none'"
            )
        options.append(f"group_limit={message.group_limit}")
    return options


def duration(what: str, seconds: float) -> str:
    if not 0 <= seconds <= MAX_DELAY:
        raise ValueError(f"{what} must be between 0 seconds and ten years")
    return f"{math.ceil(seconds * 1000)}ms"


def lease_seconds(lease: float) -> int:
    if not 0 < lease <= MAX_RELATIVE_TIME:
        raise ValueError("lease must be positive and at most 30 days")
    return math.ceil(lease)


def _target(queue: str, options: list[str]) -> tuple[str, str]:
    """Returns a key and an L flag.

    The flag has no length limit but cannot hold a comma, so options with one go in the key.
    """
    split = max((i + 1 for i, option in enumerate(options) if "," in option), default=0)
    key = "/".join([word("queue name", queue), *options[:split]])
    if len(key.encode()) > MAX_KEY:
        raise ValueError(
            "the queue name and options exceed 250 bytes, which is the limit if an option contains a comma"
        )
    return key, " L" + ",".join(options[split:]) if options[split:] else ""


def _seconds(span: float | timedelta | None) -> float:
    return span.total_seconds() if isinstance(span, timedelta) else span or 0


def _delay(message: GroupedMessage) -> float:
    if message.at is None:
        return _seconds(message.delay)
    if message.delay is not None:
        raise ValueError("a message has both at and delay: expected one of them")
    if not isinstance(message.at, datetime) or message.at.utcoffset() is None:
        raise ValueError(f"invalid at {message.at!r}: expected a datetime with a time zone")
    return max(0, message.at.timestamp() - time.time())


def _schedule_options(message: GroupedMessage) -> list[str]:
    options = []
    if delay := _delay(message):
        options.append("delay=" + duration("delay", delay))
    if message.priority is not None:
        if not 0 <= message.priority < 2**32:
            raise ValueError("priority must be between 0 and 4294967295")
        options.append(f"pri={message.priority:d}")
    return options


def enqueue(queue: str, message: GroupedMessage, unique: bool, bulk: str = "", extra: Sequence[str] = ()) -> bytes:
    """Among the commands with one bulk ID, the server lets no job of a group or key overtake a refused one."""
    if unique and message.key is None:
        raise ValueError("a unique message has no key: expected a key that identifies its job")
    body = message.body.encode() if isinstance(message.body, str) else message.body
    if not isinstance(body, (bytes, bytearray)):
        raise TypeError(f"the body must be bytes or str, not {type(body).__name__}")

    options = [*_group_options(message), *extra]
    if message.trace:
        options.append("trace=" + word("trace", message.trace, 128))
    dedup = os.urandom(16).hex() if message.dedup is None else word("dedup ID", str(message.dedup), 4096)
    options.append("dedup=" + dedup)

    key, flags = _target(queue, options + _schedule_options(message))
    if ttl := _seconds(message.ttl):
        duration("ttl", ttl)
        if ttl <= _delay(message):
            raise ValueError("ttl must exceed the delay, because it starts at enqueue")
        flags += f" T{math.ceil(ttl if ttl <= MAX_RELATIVE_TIME else time.time() + ttl)}"
    if unique:
        flags += " ME"
    if bulk and (message.group is not None or message.key is not None):
        flags += f" Pbulk={bulk}"

    return b"%b\r\n%b\r\n" % (f"ms {key} {len(body)} c{flags}".encode(), body)


def join_option(queue: str, name: str) -> str:
    return f"join={quote(queue, safe='')}:{quote(name, safe='')}"


def open_batch(queue: str, name: str, callback: GroupedMessage, idle: float | timedelta | None) -> bytes:
    options = [_name_option("callback", name)]
    if idle is not None:
        options.append("idle=" + duration("idle", _seconds(idle)))
    return enqueue(queue, callback, unique=False, extra=options)


def end_batch(queue: str, name: str, action: str) -> bytes:
    """action is "close", "abort" or "cancel"."""
    return _delete(queue, [_name_option("callback", name), action])


def batch_info(queue: str, name: str) -> bytes:
    return _get([queue], _name_option("callback", name), "info")


def cancel(queue: str, key: str | int, running: bool = False) -> bytes:
    option = _name_option("key", key)
    return _delete(queue, [option, "running"] if running else [option])


def _delete(queue: str, options: list[str]) -> bytes:
    target, flags = _target(queue, options)
    return f"md {target}{flags}\r\n".encode()


def key_info(queue: str, key: str) -> bytes:
    return _get([queue], _name_option("key", key), "info")


def _get(queues: Sequence[str], *options: str) -> bytes:
    key, flags = _target(queues[0], [*("or=" + word("queue name", queue) for queue in queues[1:]), *options])
    return f"mg {key} v c{flags}\r\n".encode()


@lru_cache
def groups(queues: tuple[str, ...]) -> list[tuple[str, ...]]:
    """Splits queues into runs that one get can list."""
    if not queues:
        raise ValueError("at least one queue is required")

    runs: list[list[str]] = []
    used = 0
    for queue in queues:
        size = len(word("queue name", queue).encode())
        used += len(",or=") + size
        if not runs or used > (MAX_KEY if "," in queue else _MAX_LIST):  # see _target
            runs.append([])
            used = size
        runs[-1].append(queue)
    return [tuple(run) for run in runs]


@lru_cache
def reserve(queues: tuple[str, ...], wait: float, lease: float, process: str) -> tuple[bytes, bytes]:
    """Returns a get, and the request for the details of its message.

    process is the token of a worker that holds several jobs at once, and otherwise empty.
    """
    options = "t=" + duration("wait", wait), f"lease={lease_seconds(lease)}"
    if process:
        get = _get(queues, *options, "concurrent").replace(b"\r\n", f" Pprocess={process}\r\n".encode())
    else:
        get = _get(queues, *options)
    return get, _get(queues, "info")


def info(queues: Sequence[str], receipt: int) -> bytes:
    return _get(queues, "info", f"id={receipt}")


def addressed(command: bytes, queue: str) -> bytes:
    """Replaces the queue name in one of the following commands about a job.

    Their options are in flags, so the name is the whole key.
    """
    verb, _, rest = command.split(b" ", 2)
    return b" ".join((verb, queue.encode(), rest))


def with_receipt(command: bytes, receipt: int) -> bytes:
    """Makes a job's outcome apply to another delivery of its message."""
    verb, queue, rest = command.split(b" ", 2)
    return b" ".join((verb, queue, re.sub(rb"(^C|,id=)\d+", rb"\g<1>%d" % receipt, rest, count=1)))


def reporting(command: bytes, seconds: float, skipped: str | None) -> bytes:
    """Adds to a job's outcome how long it ran, and in one word why it has no result."""
    flag = b" Prun_us=%d%b\r\n" % (seconds * 1e6, b",skipped=" + skipped.encode() if skipped else b"")
    return command.replace(b"\r\n", flag, 1)


def ack(job: Job) -> bytes:
    return f"md {job.queue} C{job.receipt}\r\n".encode()


def ack_failed(job: Job, reason: str | BaseException) -> bytes:
    return _failure(job.queue, job.receipt, reason, "ack")


def requeue(job: Job, delay: float = 0) -> bytes:
    """A job that is put off goes to the back. Otherwise it has not started, and keeps its position."""
    position = ",position=back" if delay else ""
    return f"md {job.queue} C{job.receipt} Lrequeue={duration('delay', delay)}{position}\r\n".encode()


def give_back(job: Job, error: str, delay: float) -> bytes:
    """Like requeue with a delay, but also replaces the job's error."""
    return _failure(job.queue, job.receipt, error, f"requeue={duration('delay', delay)},position=back")


def without_note(command: bytes) -> bytes | None:
    """Turns a give-back into a requeue, for a server that cannot store its note. Returns None for other commands."""
    match = re.match(rb"ms (\S+) \d+ Lfail,id=(\d+),requeue=\w+(.*\r\n)", command)
    return b"md %b C%b Lrequeue=%dms%b" % (match[1], match[2], _UNNOTED_DELAY * 1000, match[3]) if match else None


def retry(queue: str, receipt: int, message: GroupedMessage, error: str, seconds: float) -> bytes:
    """Releases a job that ran for some seconds, with a message's body, delay and priority. error may be empty."""
    text = _reason(error)
    data = text + (message.body.encode() if isinstance(message.body, str) else message.body)
    options = ",".join([f"error={len(text)}", *_schedule_options(message)])
    return b"ms %b %d C%d L%b Prun_us=%d\r\n%b\r\n" % (
        queue.encode(), len(data), receipt, options.encode(), seconds * 1e6, data,
    )


def extend(queue: str, receipt: int, lease: float) -> bytes:
    return f"mg {queue} T{lease_seconds(lease)} Lid={receipt}\r\n".encode()


def ask_canceled(queue: str, receipt: int, lease: float) -> bytes:
    """Extends a lease, and asks whether the job was canceled."""
    return f"mg {queue} T{lease_seconds(lease)} Lid={receipt} Pcanceled\r\n".encode()


def says_canceled(reply: object) -> bool:
    """Takes the reply to ask_canceled, or an error."""
    return isinstance(reply, tuple) and b"Pcanceled" in reply[0]


def backoff(seconds: float | None) -> str:
    return "defaultbackoff=5" if seconds is None else "backoff=" + duration("backoff", seconds)


def fail(queue: str, receipt: int, reason: str | BaseException, option: str, position: str = "back") -> bytes:
    return _failure(queue, receipt, reason, f"{option},position={position}")


def bury(job: Job, reason: str | BaseException) -> bytes:
    return _failure(job.queue, job.receipt, reason, "bury")


def _failure(queue: str, receipt: int, reason: str | BaseException, option: str) -> bytes:
    body = _reason(reason)
    return f"ms {queue} {len(body)} Lfail,id={receipt},{option}\r\n".encode() + body + b"\r\n"


def _reason(reason: str | BaseException) -> bytes:
    text = reason if isinstance(reason, str) else describe(reason)
    return text.encode(errors="replace")[:MAX_REASON].decode(errors="ignore").encode()


def describe(error: BaseException) -> str:
    """Returns "Class: message", followed by the innermost frames."""
    summary = traceback.TracebackException.from_exception(error, limit=-3)  # tolerates a __str__ that raises
    return f"{type(error).__name__}: {summary}\n{''.join(summary.stack.format())}".rstrip()


def set_name(queue: str, name: str, waiting: str | None = None) -> bytes:
    """waiting is the word for a store that the worker waits for."""
    if len(name.encode()) > 200 or not name.isprintable():
        raise ValueError("the worker name must be at most 200 bytes of printable text")
    hint = f" Pwaiting={waiting}" if waiting else ""
    return f"ms {word('queue name', queue)} {len(name.encode())} Lsetname{hint}\r\n{name}\r\n".encode()
