"""Client and worker for the qserver message queue. The Celery transport is in qserver.celery."""

from .client import Client
from .errors import (
    AuthenticationFailed, BulkError, Error, NotStored, OutcomeUnknown, PermissionDenied, Refused, TooLarge, Unavailable,
)
from .records import Counts, GroupedMessage, Job, Message
from .url import URL
from .worker import Worker

__all__ = [
    "URL", "AuthenticationFailed", "BulkError", "Client", "Counts", "Error", "GroupedMessage", "Job", "Message",
    "NotStored", "OutcomeUnknown", "PermissionDenied", "Refused", "TooLarge", "Unavailable", "Worker",
]
