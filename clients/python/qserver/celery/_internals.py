"""Checks for the undocumented parts of Celery that the adapter replaces or uses.

A renamed one would silently disable its override.
"""

import inspect
from collections.abc import Callable
from typing import Any

import celery
import kombu
from kombu.utils.imports import symbol_by_name

_PRODUCER = {
    "kombu.pidbox:Mailbox": "_broadcast",
    "kombu.transport.virtual:Channel": "_put _lookup _size _purge _get_message_priority do_restore",
}
_WORKER = {
    "celery.app.task:Task": "__bound__",
    "celery.app.trace:TraceInfo": "handle_error_state handle_ignore handle_reject retval state",
    "celery.backends.base:Backend": (
        "_call_task_errbacks" + (" _handle_group_chord_error" if celery.VERSION[:2] >= (5, 6) else "")
    ),
    "celery.worker.request:Request": (
        "_announce_revoked _context on_accepted on_timeout on_failure cancel terminate acknowledge reject revoked "
        "_announce_cancelled _already_cancelled _already_revoked"
        + (" _success_was_stored _retry_worker_lost" if celery.VERSION[:2] >= (5, 7) else "")
    ),
    "celery.worker.consumer:Consumer": (
        "connect call_soon update_strategies create_task_handler on_decode_error on_unknown_message on_unknown_task "
        "on_invalid_task on_task_request _schedule_bucket_request on_close "
        "cancel_active_requests|cancel_all_unacked_requests add_task_queue cancel_task_queue"
    ),
    "celery.concurrency.base:BasePool": "on_apply _pool",
    "celery.concurrency.asynpool:AsynPool": (
        "_active_writers _flush_writer _join_exited_workers _result_handler _cache _pool _putlock outbound_buffer "
        "on_hard_timeout _ctx"
    ),
    "celery.concurrency.asynpool:ResultHandler": "_recv_message fileno_to_outq",
    "billiard.pool:ApplyResult": "_write_to _accepted _accept_callback _timeout discard",
    "billiard.process:BaseProcess": "_is_alive",
}


def check_producer() -> None:
    _check(_PRODUCER)


def check_worker() -> None:
    _check(_WORKER)


def check_replacement(name: str, original: Callable[..., Any], ours: Callable[..., Any]) -> None:
    """Raises if a method has parameters that its replacement would misread."""
    given, expected = (list(inspect.signature(method).parameters.values())[1:] for method in (original, ours))
    # A tracer's wrapper takes *args and **kwargs, which do not count.
    names = [each.name for each in given if each.kind not in (each.VAR_POSITIONAL, each.VAR_KEYWORD)]
    if names != [each.name for each in expected[:len(names)]]:
        raise _unsupported(f"{name} has other parameters")


def _check(parts: dict[str, str]) -> None:
    required = [(owner, name) for owner, names in parts.items() for name in names.split()]
    missing = [f"{owner}.{name}" for owner, name in required if not _has(owner, name.split("|"))]
    if missing:
        raise _unsupported(f"cannot find {', '.join(missing)}")


def _has(owner: str, names: list[str]) -> bool:
    """Reports whether a class has one of these attributes, or its constructor sets one."""
    try:
        cls = symbol_by_name(owner)
    except (ImportError, AttributeError):
        return False

    constructors = [init for base in cls.__mro__ if inspect.isfunction(init := inspect.unwrap(base.__init__))]
    return any(hasattr(cls, name) or any(name in init.__code__.co_names for init in constructors) for name in names)


def _unsupported(reason: str) -> ImportError:
    return ImportError(
        f"qserver-client does not support Celery {celery.__version__} with kombu {kombu.__version__}: {reason}. "
        "Upgrade qserver-client, or install Celery 5.5, 5.6 or 5.7")
