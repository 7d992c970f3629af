"""Asks the stores of an application whether they accept writes. Each probe has a new connection, and writes nothing."""

import copy
import ctypes
import math
import mmap
import os
import re
import sys
import threading
import time
import traceback
from contextlib import closing, suppress
from typing import Any

from .._commands import describe
from ._faults import READ_ONLY, Fault, backend_fault, causes, redis_fault, sql_fault
from ._give_backs import MAX_SUMMARY

_TIMEOUT = 3  # seconds for a connection or a reply
_POLL = 0.1  # seconds between looks at a running probe
_MAX_REASON = 300  # bytes
_PROBE_ID = "qserver-probe"
_BAD_QUERY = {"ProgrammingError", "NotSupportedError"}  # every driver has these classes
_FORBIDDEN = re.compile(r"permission|denied|forbidden|not authorized|\bauthorization", re.IGNORECASE)  # not a wrong password
_OPENED_AT = "_qserver_opened_at"  # an attribute of a Django connection


class ReadOnly(Exception):
    """A probe raises it. It is an outage only for a task whose write was refused."""


class Status(ctypes.Structure):
    """What a worker and its child processes know about a store. Times are on the monotonic clock."""

    since: float
    needed_at: float
    for_writes: bool
    _fields_ = (
        ("asked_at", ctypes.c_double),  # when the last probe ended
        ("accepted_at", ctypes.c_double),  # when the last probe that passed, or result that was stored, began
        ("failed_at", ctypes.c_double),  # when the last probe that failed ended. The next three describe that probe
        ("reason", ctypes.c_char * _MAX_REASON),
        ("read_only", ctypes.c_bool),
        ("hangs", ctypes.c_bool),
        ("since", ctypes.c_double),  # when it became unreachable or read-only, or first held up a task after that
        ("needed_at", ctypes.c_double),  # when it last held up a task
        ("for_writes", ctypes.c_bool),  # it has refused a task's write, and has accepted nothing since
        ("down_at", ctypes.c_double),  # when it was last known to be down
        ("writing_at", ctypes.c_double),  # when a task last began to store its result
        ("awaited_at", ctypes.c_double),  # when a task last began to wait, to do that again
    )

    def fails(self, writes: bool) -> bool:
        """Returns the latest verdict for a task. writes says whether its error was a refusal to write."""
        return bool(self.failed_at > self.accepted_at and (writes or not self.read_only))

    @property
    def refusing(self) -> bool:
        """Reports whether it has held up a task, and still would."""
        return bool(self.needed_at > self.accepted_at and self.fails(self.for_writes))

    def hold_up(self, writes: bool) -> bool:
        """Like fails, but records that the task needs the store."""
        if fails := self.fails(writes):
            if self.needed_at < self.since:
                self.since = time.monotonic()
            self.for_writes = writes or (self.for_writes and self.refusing)
            self.needed_at = self.down_at = time.monotonic()
        return fails


def shared(structure: Any) -> Any:
    """Returns an instance that the processes forked later share with this one."""
    return structure.from_buffer(mmap.mmap(-1, ctypes.sizeof(structure)))


class Store:
    """Create it before the pool forks."""

    name = "the result backend"
    hint = "results"  # what the server is told that the worker waits for

    def __init__(self, backend: Any) -> None:
        self.backend = backend
        self.status: Status = shared(Status)

    @property
    def reason(self) -> str:
        """Says why its last failed probe failed."""
        return str(self.status.reason.decode(errors="ignore"))

    def blame(self, *errors: object) -> tuple[Fault, str] | None:
        """Returns the fault and the summary of the cause that is this kind of store's own failure, if there is one.

        The summary matches READ_ONLY if a write was refused, because only this text reaches the task's next worker.
        """
        faults = [(cause, fault) for cause in causes(*errors) if (fault := self._fault(cause))]
        if not faults:
            return None

        cause, fault = max(faults, key=lambda each: each[1])
        summary = describe(cause).partition("\n")[0]
        marked = fault is not Fault.REFUSED_WRITE or READ_ONLY.search(summary[:MAX_SUMMARY])
        return fault, summary if marked else f"read-only: {summary}"

    def _fault(self, error: BaseException) -> Fault | None:
        return sql_fault(error)

    def ask(self) -> str | None:
        """Updates the status, and returns why the store does not accept writes, or None. Each step gets a few seconds."""
        began, answers = time.monotonic(), list[Exception | None]()

        def run() -> None:
            try:
                with suppress(AttributeError, TypeError):  # a subclass with another kind of client cannot be asked
                    self._probe()
                answers.append(None)
            except Exception as error:
                answers.append(error)

        thread = threading.Thread(target=run, name="qserver-probe", daemon=True)  # not every driver has timeouts
        thread.start()
        _await_probe(thread)

        status, now = self.status, time.monotonic()
        status.asked_at = now
        if not (error := answers[0] if answers else TimeoutError()):
            status.accepted_at = max(status.accepted_at, began)
            return None

        read_only = isinstance(error, ReadOnly)
        if not status.fails(writes=True) or status.read_only != read_only:
            status.since = now
        reason = "it is read-only" if read_only else describe(error).partition("\n")[0] if answers else "it does not answer"
        status.reason, status.read_only = reason.encode(errors="replace")[:_MAX_REASON], read_only
        status.hangs = not read_only and now - began > _TIMEOUT / 2  # libpq's timeouts are rounded
        status.failed_at = now
        return reason

    def _probe(self) -> None:
        """Raises if the store is unavailable. A store that forbids the probe counts as writable."""
        raise NotImplementedError

    def opened_at(self) -> float:
        """Returns when the calling thread's connection was opened, if that is known."""
        return math.inf

    def disconnect(self, backend: Any) -> None:
        """Closes the calling thread's connections, which may be broken."""

    def in_transaction(self) -> bool:
        """Reports whether a write of the calling thread is part of a transaction, so that it cannot be repeated."""
        return False


class Redis(Store):
    def _fault(self, error: BaseException) -> Fault | None:
        return redis_fault(error)

    def _probe(self) -> None:
        from redis.exceptions import NoPermissionError, ReadOnlyError

        timeouts = self.backend.connparams.keys() & {"socket_timeout", "socket_connect_timeout"}
        client = self.backend._create_client(**self.backend.connparams | dict.fromkeys(timeouts, _TIMEOUT))
        try:
            with suppress(NoPermissionError):
                client.set(self.backend.get_key_for_task(_PROBE_ID), 1, xx=True)  # the key does not exist
        except ReadOnlyError as error:
            raise ReadOnly from error
        finally:
            client.connection_pool.disconnect()

    def disconnect(self, backend: Any) -> None:
        with suppress(AttributeError, TypeError):  # a subclass may have another kind of client
            backend.client.connection_pool.disconnect(inuse_connections=False)


class SQLAlchemy(Store):
    def _probe(self) -> None:
        url, options = self.backend.url, dict(self.backend.engine_options)
        driver = sys.modules["sqlalchemy.engine"].make_url(url).get_driver_name()
        if driver in ("psycopg", "psycopg2", "mysqldb", "pymysql"):
            options["connect_args"] = {**options.get("connect_args", {}), "connect_timeout": _TIMEOUT}

        manager = copy.copy(self.backend.session_manager)  # it has the database_engine_callback, which may log in
        manager.forked = False  # so that it creates an engine without a pool
        engine = manager.get_engine(url, **options)
        with closing(engine.raw_connection()) as connection:
            _probe_sql(engine.dialect.name, connection.cursor(), always_written=True)

    def disconnect(self, backend: Any) -> None:
        for engine in backend.session_manager._engines.values():
            engine.dispose()


class DjangoDatabase(Store):
    """A database of Django's, as the result backend. The probe keeps the settings of the worker's start, but the login may be renewed."""

    always_written = True

    def __init__(self, alias: str) -> None:
        super().__init__(None)
        self.alias = alias
        self._class, self._settings = type(self._connection), dict(self._connection.settings_dict)
        self._settings["OPTIONS"] = {key: value for key, value in self._settings["OPTIONS"].items() if key != "pool"}
        if self._class.vendor in ("postgresql", "mysql"):
            self._settings["OPTIONS"]["connect_timeout"] = _TIMEOUT
        sys.modules["django.db.backends.signals"].connection_created.connect(_note_connection)

    @property
    def _connection(self) -> Any:
        return sys.modules["django.db"].connections[self.alias]

    def _probe(self) -> None:
        try:
            self._probe_with({})
        except Exception:
            current = self._connection.settings_dict
            changed = {key for key in ("HOST", "PORT", "NAME", "USER", "PASSWORD") if current[key] != self._settings[key]}
            if not changed or changed - {"USER", "PASSWORD"}:
                raise
            self._probe_with({key: current[key] for key in changed})

    def _probe_with(self, login: dict[str, str]) -> None:
        with closing(self._class(self._settings | login, self.alias)) as connection:
            _probe_sql(connection.vendor, connection.cursor(), self.always_written)

    def opened_at(self) -> float:
        return getattr(self._connection, _OPENED_AT, math.inf)

    def disconnect(self, backend: Any) -> None:
        setattr(self._connection, _OPENED_AT, math.inf)
        if not self.in_transaction():
            with suppress(Exception):  # Django forgets the connection even so
                self._connection.close()

    def in_transaction(self) -> bool:
        return bool(self._connection.in_atomic_block)


class DefaultDatabase(DjangoDatabase):
    name = "the database"
    hint = "database"
    always_written = False


def _note_connection(connection: Any, **_: object) -> None:
    setattr(connection, _OPENED_AT, time.monotonic())


class OtherBackend(Store):
    """A backend that can only be asked to read."""

    def __init__(self, backend: Any) -> None:
        super().__init__(backend)
        self._readers: dict[int, Any] = {}  # by process. A backend cannot be closed, so the probes share one

    def _fault(self, error: BaseException) -> Fault | None:
        return backend_fault(error, type(self.backend))

    def _probe(self) -> None:
        try:
            if os.getpid() not in self._readers:
                self._readers[os.getpid()] = type(self.backend)(app=self.backend.app, url=self.backend.url)
            self._readers[os.getpid()]._get_task_meta_for(_PROBE_ID)
        except Exception as error:
            cannot_read = isinstance(error, AttributeError | TypeError | NotImplementedError)
            if not cannot_read and not _FORBIDDEN.search(f"{type(error).__name__}: {error}"):
                raise ConnectionError(type(error).__name__) from error  # the message might contain a password


def store_of_backend(backend: Any) -> Store | None:
    """Returns None if the application has no result backend."""
    modules = {cls.__module__ for cls in type(backend).__mro__}
    if "celery.backends.redis" in modules:
        return Redis(backend)
    if "celery.backends.database" in modules:
        return SQLAlchemy(backend)
    if "django_celery_results.backends.database" in modules:
        return DjangoDatabase(sys.modules["django.db"].router.db_for_write(backend.TaskModel))
    return OtherBackend(backend) if hasattr(backend, "_store_result") else None


def default_database() -> Store | None:
    """Returns None unless the application has set up Django with a database."""
    if "django.db" not in sys.modules or not sys.modules["django.conf"].settings.configured:
        return None
    if sys.modules["django.db"].connections["default"].settings_dict["ENGINE"] == "django.db.backends.dummy":
        return None
    return DefaultDatabase("default")


def _await_probe(thread: threading.Thread) -> None:
    """Returns when the probe has ended, or has stalled.

    While tasks compute, each step of a probe waits for the GIL or for gevent's hub. That time is not the store's, so
    the limit starts again whenever the probe reaches a new place, which only a real thread shows. The limit counts
    joins, because a task that blocks the hub delays those too.
    """
    places, joins = set[object](), 0
    while thread.is_alive() and joins < 2 * _TIMEOUT / _POLL:
        thread.join(_POLL)
        joins += 1

        if frame := sys._current_frames().get(thread.ident or 0):
            place = tuple((each.f_code, line) for each, line in traceback.walk_stack(frame))
            if place not in places:
                joins = 0
            places.add(place)


def _probe_sql(vendor: str, cursor: Any, always_written: bool) -> None:
    """Of other databases than these, it is enough that the cursor could be opened."""
    read_only = False
    try:
        if vendor == "postgresql":
            cursor.execute(
                "SELECT current_setting('transaction_read_only'), setting, source FROM pg_settings "
                "WHERE name = 'default_transaction_read_only'"
            )
            for current, default, source in cursor.fetchall():
                declared = default == "on" and source in ("user", "database user", "client", "session")
                read_only = current == "on" and (always_written or not declared)
        elif vendor in ("mysql", "mariadb"):
            cursor.execute("SHOW GLOBAL VARIABLES WHERE Variable_name IN ('read_only', 'innodb_read_only')")
            read_only = any(str(value) not in ("OFF", "0") for _name, value in cursor.fetchall())  # TiDB says 0
    except Exception as error:
        if not any(cls.__name__ in _BAD_QUERY for cls in type(error).__mro__):
            raise
    if read_only:
        raise ReadOnly
