"""The result of declaring a queue."""

from collections.abc import Sequence
from functools import cached_property
from typing import Any

from ..client import Client
from ..errors import PermissionDenied

_FIELDS = "queue", "message_count", "consumer_count"


class Declared(Sequence[Any]):
    """Acts as kombu's queue_declare_ok_t, but counts only when asked: every producer declares, and few read the result.

    A count that is unknown is None.
    """

    consumer_count = None

    def __init__(self, queue: str, client: Client, stored_name: str) -> None:
        self.queue = queue
        self._client = client
        self._stored_name = stored_name

    @cached_property
    def message_count(self) -> int | None:
        try:
            return self._client.counts(self._stored_name).ready
        except PermissionDenied:  # the caller may be unpacking the result only for its name
            return None

    def __len__(self) -> int:
        return len(_FIELDS)

    def __getitem__(self, index: int | slice) -> Any:
        return tuple(self)[index] if isinstance(index, slice) else getattr(self, _FIELDS[index])
