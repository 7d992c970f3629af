"""Keeps a worker whose events are off from sending heartbeats until a receiver asks for them.

Celery produces heartbeats even then, and sending them would cost every worker a thread, a connection and traffic.
"""

from collections.abc import Callable
from functools import partial
from typing import Any

WAKE, ENABLE, DISABLE = "heartbeat", "enable_events", "disable_events"
_ROUTING_KEYS = {"worker.online", "worker.heartbeat", "worker.offline"}

# The control commands that are in effect in this process. A worker announces them, so that monitors need not repeat
# them. Other processes send whatever they are asked to.
in_effect = {WAKE}


def start_worker(task_events: bool) -> None:
    in_effect.clear()
    if task_events:
        in_effect.update((WAKE, ENABLE))


def is_muted(routing_key: str) -> bool:
    return WAKE not in in_effect and routing_key in _ROUTING_KEYS


def _handle(command: str, state: Any, **arguments: Any) -> Any:
    from celery.worker.control import Panel  # producers need not import Celery's worker

    if command == DISABLE:
        in_effect.discard(ENABLE)
    else:
        in_effect.update((WAKE, command))
    return Panel.data[command](state, **arguments)


HANDLERS: dict[str, Callable[..., Any]] = {command: partial(_handle, command) for command in (WAKE, ENABLE, DISABLE)}
