"""Remembers which servers have refused the login."""

import time
from collections.abc import Iterator
from contextlib import contextmanager

from ._servers import Server
from .errors import AuthenticationFailed

# The seconds for which a server that has refused the login gets no other. A wrong login takes a second, and many of
# them make the server throttle this machine's logins.
_MEMORY = 10.0


class Refusals:
    """Like the pool that owns it, it holds no lock."""

    def __init__(self) -> None:
        self._by_server: dict[Server, tuple[str, float]] = {}  # the error's text, and when to ask again

    @contextmanager
    def guard(self, server: Server) -> Iterator[None]:
        """Runs a block that logs in, or raises the server's recent refusal again."""
        if remembered := self._by_server.get(server):
            text, until = remembered
            if time.monotonic() < until:
                raise AuthenticationFailed(text)
            self._remember(server, text)  # so that concurrent calls do not all ask again

        try:
            yield
        except AuthenticationFailed as error:
            self._remember(server, str(error))
            raise
        except BaseException:
            self._by_server.pop(server, None)
            raise
        self._by_server.pop(server, None)

    def forget(self) -> None:
        """Makes the next call ask every server again."""
        self._by_server.clear()

    def _remember(self, server: Server, text: str) -> None:
        self._by_server[server] = text, time.monotonic() + _MEMORY
