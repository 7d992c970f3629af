"""Importing this module lets Celery use qserver:// and qservers:// broker URLs."""

from celery.signals import worker_init
from kombu.transport import TRANSPORT_ALIASES

from ._bulk import bulk
from ._transport import Transport

__all__ = ["Transport", "bulk"]


def _on_worker_init(sender: object, **_: object) -> None:
    from ._worker import adapt  # producers need not import Celery's worker

    adapt(sender)


TRANSPORT_ALIASES["qserver"] = TRANSPORT_ALIASES["qservers"] = "qserver.celery:Transport"
worker_init.connect(_on_worker_init)
