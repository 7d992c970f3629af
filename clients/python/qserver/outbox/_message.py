"""Turns a row into a message of the HTTP API.

It is marked as imported, because the server then remembers its dedup ID for WINDOW, whatever the queue's dedup_window.
The server applies no defaults to such a message, so this module does.
"""

import base64
import hashlib
import json
import re
import time
from typing import Any
from urllib.parse import unquote

from .. import _batches as batches
from .. import _commands as commands
from ..records import GroupedMessage
from ..url import URL
from ._table import Entry

WINDOW = 7 * 86400
_MAX_GROUP_PRIORITY = 65535
_NUMBER, _NAME = (int, float), (str, int)
_OPTIONS: dict[str, tuple[type, ...]] = {
    "at": _NUMBER, "delay": _NUMBER, "ttl": _NUMBER, "priority": (int,), "trace": (str,), "group": _NAME,
    "group_limit": _NAME, "key": _NAME, "unique": (bool,), "batch": (str,),
}
_UNITS = {"h": 3600, "m": 60, "s": 1, "ms": 0.001}


def encode(url: URL, settings: dict[str, Any], entry: Entry, body: Any, options: Any) -> dict[str, Any]:
    """settings are the queue's. Raises ValueError if the row can never be enqueued."""
    if not entry.dedup:  # the ID alone may return, or come from another database
        raise ValueError("invalid dedup: expected a unique value, such as the column's default")
    if not isinstance(body, str | bytes | memoryview):
        raise ValueError("invalid body: expected text or bytes")
    data, given, now = _bytes(body), _parse(options), time.time()

    at, unique, batch = given.pop("at", None), given.pop("unique", False), given.pop("batch", None)
    if at is not None:
        if not at < now + commands.MAX_DELAY:
            raise ValueError("invalid option at: expected a Unix time in seconds, within ten years")
        given["delay"] = max(at, now) - now
    commands.enqueue("queue", GroupedMessage("queue", b"", **given), unique)  # validates the options
    if "group" in given and given.get("priority", 0) > _MAX_GROUP_PRIORITY:
        raise ValueError(f"invalid option priority: expected at most {_MAX_GROUP_PRIORITY} in a group")

    # Rows stay distinct even if their writer repeats a dedup value, or the database an ID.
    identity = hashlib.sha256(b"%d %b " % (entry.id, _bytes(entry.dedup)))
    identity.update(data)

    delay = given.get("delay") or _seconds(settings["delay"]["value"])
    ttl = given.get("ttl") or _seconds(settings["ttl"]["value"])
    if 0 < ttl <= delay:
        raise ValueError(f"the job would expire before it is due: its delay is {delay:g}s, and its ttl is {ttl:g}s")

    message = {
        "dedup": "outbox-" + identity.hexdigest()[:32],
        "body_base64": base64.b64encode(data).decode(),
        "priority": given.get("priority", settings["priority"]["value"]),
        "unique": unique,
        "imported": {
            "due_ms": int((now + delay) * 1000) if delay else 0,
            "expires_ms": int((now + ttl) * 1000) if ttl else 0,
            "trace_base64": base64.b64encode(given.get("trace", "").encode()).decode(),
        },
    }
    for name in given.keys() & {"group", "key"}:  # shortened as in all packages
        message[name] = unquote(commands._name_option(name, given[name]).partition("=")[2])
    if "group_limit" in given:
        message["group_limit"] = str(given["group_limit"])
    if batch is not None:
        message["join"] = ":".join(batches.locate(url, batch))
    return message


def _bytes(value: object) -> bytes:
    """Gives one result for a column, although drivers return it as different types."""
    return bytes(value) if isinstance(value, bytes | memoryview) else str(value).encode(errors="surrogateescape")


def _parse(options: Any) -> dict[str, Any]:
    try:
        fields = json.loads(options or "{}")
    except (TypeError, ValueError, RecursionError):
        fields = None
    if not isinstance(fields, dict):
        raise ValueError("invalid options: expected a JSON object")

    given = {name: value for name, value in fields.items() if value is not None}
    for name, value in given.items():
        if name not in _OPTIONS:
            raise ValueError(f"unknown option {name[:50]!r}: expected {', '.join(_OPTIONS)}")
        if type(value) not in _OPTIONS[name]:
            raise ValueError(f"invalid option {name}: expected {' or '.join(t.__name__ for t in _OPTIONS[name])}")
    return given


def _seconds(duration: str) -> float:
    """Reads a setting such as 1h30m, 1.5s or none."""
    return sum(float(number) * _UNITS[unit] for number, unit in re.findall(r"([0-9.]+)(ms|h|m|s)", duration))
