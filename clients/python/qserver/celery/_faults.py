"""Tells a store's own failure from the other errors of its client.

That is an error of its connection, a timeout, or a refusal to write. Classes are compared by name, because the
application may lack any of the clients.
"""

import re
import traceback
from enum import IntEnum, auto

from celery.exceptions import SoftTimeLimitExceeded

READ_ONLY = re.compile("read.?only", re.IGNORECASE)

_DRIVERS = {"psycopg", "psycopg2", "psycopg_pool", "MySQLdb", "pymysql", "mysql", "mariadb", "sqlite3"}
_POSTGRESQL_UNAVAILABLE = "08", "28", "3D000", "53300", "57P0", "25P03", "25P04"  # prefixes of the SQLSTATE
_POSTGRESQL_REFUSED = "25006", "53100"
_MYSQL_UNAVAILABLE = {
    1152, 1158, 1159, 1160, 1161, 1184, 1927, 2002, 2003, 2005, 2006, 2012, 2013, 2026, 2055, 4031,  # no connection
    1044, 1045, 1049, 1129, 1130, 1698, 1862, 3118, 4151,  # the login
    1040, 1135, 1203, 1226, 1047, 1053, 3032, 9001, 9002,  # too many connections, starting, stopping, offline, ProxySQL
}
_MYSQL_REFUSED = 1021, 1036, 1114, 1792, 1836, 1874
_MYSQL_OPTION = 1290  # any option that prevents a statement
_STATEMENT_TIMEOUTS = "57014", 1969, 3024  # of PostgreSQL, MariaDB and MySQL
_SQLITE_UNAVAILABLE, _SQLITE_REFUSED = (10, 14), (8, 13)
_REDIS_REFUSED = re.compile(r"\b(READONLY|OOM|MISCONF|NOREPLICAS)\b")
_REDIS_UNAVAILABLE = re.compile(r"\b(BUSY|LOADING|MASTERDOWN|CLUSTERDOWN)\b")
# The modules in which a client waits, or is interrupted.
_WAITING = {"socket", "ssl", "selectors", "threading", "queue", "gevent", "eventlet", "psycogreen", "billiard"}


class Fault(IntEnum):
    """If an error's causes have several, the last of these counts."""

    TIMEOUT = auto()
    UNAVAILABLE = auto()
    REFUSED_WRITE = auto()


def causes(*errors: object) -> list[BaseException]:
    """Returns those that are exceptions, each followed by its causes."""
    found: list[BaseException] = []
    pending = list(errors)
    while pending:
        if isinstance(error := pending.pop(0), BaseException) and error not in found:
            found.append(error)
            members = error.exceptions if isinstance(error, BaseExceptionGroup) else ()
            pending[:0] = error.__cause__ or error.__context__, *members
    return found


def is_time_limit(error: BaseException) -> bool:
    return isinstance(error, SoftTimeLimitExceeded) or type(error).__module__ in ("gevent.timeout", "eventlet.timeout")


def sql_fault(error: BaseException) -> Fault | None:
    if _interrupts(error, "django.db.backends", "django.db.utils", "sqlalchemy", *_DRIVERS):
        return Fault.TIMEOUT

    # A wrapper has no code, so it decides only for another driver, or for its own pool.
    wrappers = () if error.__cause__ and _classes(error.__cause__, *_DRIVERS) else ("django", "sqlalchemy")
    if not (classes := _classes(error, *_DRIVERS, *wrappers)):
        return None

    number = getattr(error, "errno", None) or next(iter(error.args), None)
    if code := getattr(error, "sqlite_errorcode", 0) & 0xFF:
        return _fault(code in _SQLITE_REFUSED, code in _SQLITE_UNAVAILABLE)
    if isinstance(number, int) and number > 0 and _classes(error, *_DRIVERS):
        read_only = number == _MYSQL_OPTION and READ_ONLY.search(str(error))
        return _fault(read_only or number in _MYSQL_REFUSED, number in _MYSQL_UNAVAILABLE, number in _STATEMENT_TIMEOUTS)
    if state := getattr(error, "pgcode", None) or getattr(error, "sqlstate", None):
        return _fault(state in _POSTGRESQL_REFUSED, state.startswith(_POSTGRESQL_UNAVAILABLE), state in _STATEMENT_TIMEOUTS)

    # Without a code, it has not come from the server. psycopg2 reports some lost connections with its base class.
    lost = (type(error).__module__, type(error).__name__) == ("psycopg2", "DatabaseError")
    lost = lost or getattr(error, "connection_invalidated", False)  # SQLAlchemy's verdict
    return _fault(False, lost or classes & {"OperationalError", "InterfaceError", "TimeoutError", "DisconnectionError"})


def redis_fault(error: BaseException) -> Fault | None:
    classes = _classes(error, "redis", "valkey")
    reply = str(error).rpartition("caused error: ")[2] if "ResponseError" in classes else ""  # a pipeline adds its command
    return _fault(
        classes & {"ReadOnlyError", "OutOfMemoryError"} or _REDIS_REFUSED.search(reply),
        classes & {"ConnectionError", "TimeoutError", "ClusterDownError"} or _REDIS_UNAVAILABLE.search(reply),
        _interrupts(error, "redis", "valkey"),
    )


def backend_fault(error: BaseException, backend: type) -> Fault | None:
    """The client of another backend is unknown, so every foreign error counts that has passed through its methods."""
    owners = {(cls.__module__, cls.__qualname__) for cls in backend.__mro__}
    return _fault(False, not _classes(error, "celery", "kombu") and any(
        (frame.f_globals.get("__name__"), frame.f_code.co_qualname.rpartition(".")[0]) in owners
        for frame, _line in traceback.walk_tb(error.__traceback__)
    ))


def _fault(refused_write: object, unavailable: object, timeout: object = False) -> Fault | None:
    return Fault.REFUSED_WRITE if refused_write else Fault.UNAVAILABLE if unavailable else Fault.TIMEOUT if timeout else None


def _classes(error: BaseException, *packages: str) -> set[str]:
    """Returns the names of the error's classes that these packages define."""
    return {cls.__name__ for cls in type(error).__mro__ if cls.__module__.partition(".")[0] in packages}


def _interrupts(error: BaseException, *packages: str) -> bool:
    """Reports whether a time limit has struck in a client. Only the innermost caller counts: clients run callbacks."""
    if not is_time_limit(error) and type(error) is not TimeoutError:
        return False

    modules = [frame.f_globals.get("__name__") or "" for frame, _line in traceback.walk_tb(error.__traceback__)]
    caller = next((module for module in reversed(modules) if module.partition(".")[0] not in _WAITING), "")
    return any(f"{caller}.".startswith(f"{package}.") for package in packages)
