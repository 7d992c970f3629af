"""Lists the private or undocumented parts of Celery, kombu and billiard that the adapter uses.

The tables below name the members whose absence stops a producer or a worker, because a renamed one would silently
disable its override. No signal or setting can replace these uses:

- Wrapped for all brokers: Mailbox._broadcast, Producer.publish, Queue.declare and Connection.ensure_connection.
- Wrapped in a worker: Task.retry, Task.replace, a task's run, __call__ and before_start, TraceInfo's handlers, and a
  backend's store_result, _store_result, mark_as_retry and on_chord_part_return. Signals cannot change an outcome.
- Overridden: the members of Request, Consumer and virtual.Channel, and the pools' on_apply, apply_async,
  outbound_buffer, on_hard_timeout and _recv_message.
- Imported: celery._state (get_current_worker_task, _get_active_apps), celery.worker.state, strategy.default,
  strategy.hybrid_to_proto2, task_has_custom, resolve_all, DEFAULTS, Context, Panel, Pidbox and TRANSPORT_ALIASES.
- Read: app._preconf, conf.maps, task._orig_run, task.request_stack, a result's _writer, and a child's outq._reader.
- Used by probes: a backend's _get_task_meta_for, Redis's _create_client and connparams, SQLAlchemy's session_manager
  with forked and _engines, and the constructor of Django's DatabaseWrapper.

The adapter also relies on this behavior:

- A message's properties reach the task's process, and an exception's attributes return from it.
- Task.retry publishes with the task's ID before it raises, and turns an error of that into Reject.
- Task.replace raises Ignore("Replaced by new task").
- The tracer stores STARTED as {"pid", "hostname"}, lets only Reject and MemoryError escape, and handles an error of
  its own failure handling as a second failure.
- The prefork pool forks, and reports a hard time limit to on_failure and on_timeout. gevent's calls only on_timeout,
  while it handles the Timeout.
- celery.apps.worker installs the shutdown handlers, and celery-batches passes each batch through flush.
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
