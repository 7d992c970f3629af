"""Looks up the name of a server that the caller can do without.

Nothing can interrupt getaddrinfo. The program getent uses the same resolver, and can be killed.
"""

import socket
import subprocess
import time

_GETENT = "/usr/bin/getent"
_GETENT_ANSWERS = 0, 2  # the exit statuses for found and not found
_REST_FACTOR, _MAX_REST = 100, 600.0
_rests_until: dict[str, float] = {}  # by name


def look_up(name: str, timeout: float) -> list[str]:
    """Returns IP addresses, or none if the lookup fails or is late."""
    if name.startswith("-"):  # getent would take it for an option
        return []

    try:
        result = subprocess.run([_GETENT, "ahosts", name], stdin=subprocess.DEVNULL, capture_output=True, timeout=timeout)
    except subprocess.TimeoutExpired:
        return []
    except (OSError, TypeError):  # gevent raises the latter outside the main thread
        return _look_up_rarely(name)

    if result.returncode not in _GETENT_ANSWERS:
        return _look_up_rarely(name)
    return [line.split()[0].decode() for line in result.stdout.splitlines() if b"STREAM" in line]


def _look_up_rarely(name: str) -> list[str]:
    """Has no time limit, so it leaves a name alone in proportion to the time that its last lookup took."""
    start = time.monotonic()
    if start < _rests_until.get(name, start):
        return []

    try:
        return [str(entry[4][0]) for entry in socket.getaddrinfo(name, None, 0, socket.SOCK_STREAM)]
    except (OSError, UnicodeError):  # the latter is for a malformed name
        return []
    finally:
        _rests_until[name] = start + min((time.monotonic() - start) * _REST_FACTOR, _MAX_REST)
