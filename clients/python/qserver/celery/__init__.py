"""Importing this module lets Celery use qserver:// and qservers:// broker URLs."""

from typing import Any

from celery.signals import (
    beat_init,
    celeryd_after_setup,
    worker_init,
    worker_process_shutdown,
    worker_shutdown,
    worker_shutting_down,
)
from kombu import Connection, Producer, Queue
from kombu.pidbox import Mailbox
from kombu.transport import TRANSPORT_ALIASES

from . import _event_sender, _heartbeats
from ._bulk import bulk
from ._control import through_qserver
from ._declared import without_count
from ._events import for_receivers
from ._internals import check_producer
from ._retries import limit_connect, limit_publish
from ._transport import Transport

__all__ = ["Transport", "bulk"]


def _on_worker_init(sender: Any, **_: object) -> None:
    try:
        from ._worker import adapt  # producers need not import Celery's worker

        adapt(sender)
        _heartbeats.start_worker(sender.task_events)
    except Exception as error:  # Celery would only log it, and run the worker without late acks
        raise SystemExit(f"qserver: cannot set up the worker: {type(error).__name__}: {error}") from error


def _on_worker_setup(instance: object, **_: object) -> None:
    from ._worker import require_adapted

    require_adapted(instance)


def _on_shutdown(**_: object) -> None:
    from ._worker import Consumer

    Consumer.note_shutdown()


def _on_beat_init(**_: object) -> None:
    Transport.check_connection = False


check_producer()
TRANSPORT_ALIASES["qserver"] = TRANSPORT_ALIASES["qservers"] = "qserver.celery:Transport"
Mailbox._broadcast = through_qserver(Mailbox._broadcast)
Producer.publish = limit_publish(Producer.publish)
Queue.declare = for_receivers(without_count(Queue.declare))
Connection.ensure_connection = limit_connect(Connection.ensure_connection)
worker_init.connect(_on_worker_init)
celeryd_after_setup.connect(_on_worker_setup)
worker_shutting_down.connect(_on_shutdown)  # at import, to precede the application's receivers
worker_process_shutdown.connect(_event_sender.flush)  # a child of the pool skips atexit
worker_shutdown.connect(_event_sender.flush)  # so does a worker that restarts on SIGHUP
beat_init.connect(_on_beat_init)
