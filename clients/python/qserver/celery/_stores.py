"""Asks the stores of an application whether they accept writes. Each probe has a new connection, and writes nothing."""

import copy
import ctypes
import json
import math
import mmap
import os
import re
import sys
import threading
import time
import traceback
import weakref
from collections.abc import Callable
from contextlib import closing, suppress
from typing import Any

_TIMEOUT = 3  # seconds for a connection or a reply
_POLL = 0.1  # seconds between looks at a running probe
_MAX_REASON = 300  # bytes
_PROBE_ID = "qserver-probe"
_READ_ONLY = "25006", 1290, 1792, 1836  # the error codes of PostgreSQL and MySQL
_BAD_QUERY = {"ProgrammingError", "NotSupportedError"}  # every driver has these classes
_FULL = re.compile(  # an error in connecting has no code in PostgreSQL, its poolers and Redis
    "too many (connections|clients)|remaining connection slots|max_user_connections|max_client_conn|number of clients",
    re.IGNORECASE,
)
_WRITES = "INSERT", "UPDATE", "DELETE"
_LOGIN = "NAME", "USER", "PASSWORD"  # of Django's settings
_OPENED_AT = "_qserver_opened_at"  # an attribute of a Django connection
_IS_PROBE = "_qserver_is_probe"  # another


class Doubtful(Exception):
    """A refusal that may be by design. It is an outage only if the store is known to take writes."""


class Status(ctypes.Structure):
    """What a worker and its child processes know about a store. Times are on the monotonic clock."""

    _fields_ = (
        ("used", ctypes.c_bool),
        ("takes_writes", ctypes.c_bool),  # it has passed a probe, or a task has tried to write to it
        ("seen_writable", ctypes.c_bool),  # it has passed a probe, or a task has written to it
        ("reason", ctypes.c_char * _MAX_REASON),
        ("asked_at", ctypes.c_double),  # when the last probe ended
        ("refusing_since", ctypes.c_double),
        ("refused_at", ctypes.c_double),
        ("accepted_at", ctypes.c_double),  # a probe or a result
        ("doubted_at", ctypes.c_double),  # when the last probe ended, if it raised Doubtful, and otherwise 0
        ("held_at", ctypes.c_double),  # when a task last used a connection that works, or 0 if it has closed that
        ("awaited_at", ctypes.c_double),  # when a task last began to wait, to store its result
    )

    @property
    def refusing(self) -> bool:
        return bool(self.refused_at > self.accepted_at)

    @property
    def doubtful(self) -> bool:
        """Reports whether it would be refusing if it were known to take writes."""
        return bool(self.doubted_at > self.accepted_at)

    def note_reason(self, reason: str) -> None:
        self.reason = reason.encode(errors="replace")[:_MAX_REASON]


class _Logins(ctypes.Structure):
    """The latest _LOGIN settings on a database's server, as JSON. The main process probes with those of a child."""

    _fields_ = (
        ("current", ctypes.c_char * 8192),  # for the configured database. It may be a tenant's that is disabled
        ("accepted", ctypes.c_char * 8192),  # by the configured database. If there is none, that may be a placeholder
        ("tenant", ctypes.c_char * 8192),
    )


def shared(structure: Any) -> Any:
    """Returns an instance that the processes forked later share with this one."""
    return structure.from_buffer(mmap.mmap(-1, ctypes.sizeof(structure)))


class Store:
    """Create it before the pool forks."""

    name = "the result backend"
    hint = "results"  # what the server is told that the worker waits for
    always_written = True
    package = ""  # the one whose errors blame it

    def __init__(self, backend: Any) -> None:
        self.backend = backend
        self.status: Status = shared(Status)
        self.status.takes_writes = self.status.seen_writable = self.always_written

    def ask(self, allow_full: bool = False) -> str | None:
        """Returns why the store does not accept writes, or None. Each step gets a few seconds.

        With allow_full, it is enough that the worker's tasks hold a working connection, if the store has no free one.
        """
        began, answers = time.monotonic(), list[Exception | None]()

        def run() -> None:
            try:
                with suppress(AttributeError, TypeError):  # a subclass with another kind of client cannot be asked
                    self._probe()
                self.status.takes_writes = self.status.seen_writable = True
                answers.append(None)
            except Exception as error:
                answers.append(error)

        thread = threading.Thread(target=run, name="qserver-probe", daemon=True)  # not every driver has timeouts
        thread.start()
        _await_probe(thread)

        status, reason = self.status, None
        error = answers[0] if answers else None
        if not answers:
            reason = "it does not answer"
        elif isinstance(error, Doubtful):
            status.note_reason(str(error))
            reason = str(error) if status.takes_writes else None
        elif error and not (allow_full and _is_full(error) and status.held_at > status.refused_at):
            reason = f"{type(error).__name__}: {error}".partition("\n")[0]

        status.asked_at = time.monotonic()
        status.doubted_at = status.asked_at if isinstance(error, Doubtful) else 0
        if not reason:
            status.accepted_at = max(status.accepted_at, began)
        return reason

    def _probe(self) -> None:
        """Raises if the store is unavailable. A store that forbids the probe counts as writable."""
        raise NotImplementedError

    def note_failure(self, error: BaseException) -> float:
        """Learns how the calling thread's task uses the store. If its connection has failed, returns when it opened."""
        return math.inf

    def blamed(self, modules: set[str]) -> bool:
        """Reports whether an error comes from the store's client. See modules_of."""
        return any(f"{module}.".startswith(f"{self.package}.") for module in modules)

    def note_end(self) -> None:
        """Learns whether the calling thread keeps its connection after a task."""

    def disconnect(self, backend: Any) -> None:
        """Closes the calling thread's connections, which may be stale, or the last ones that the store allows."""

    def in_transaction(self) -> bool:
        """Reports whether a write of the calling thread is part of a transaction, so that it cannot be repeated."""
        return False


class Redis(Store):
    package = "redis"

    def _probe(self) -> None:
        from redis.exceptions import NoPermissionError

        timeouts = self.backend.connparams.keys() & {"socket_timeout", "socket_connect_timeout"}
        client = self.backend._create_client(**self.backend.connparams | dict.fromkeys(timeouts, _TIMEOUT))
        try:
            with suppress(NoPermissionError):
                client.set(self.backend.get_key_for_task(_PROBE_ID), 1, xx=True)  # the key does not exist
        finally:
            client.connection_pool.disconnect()

    def disconnect(self, backend: Any) -> None:
        with suppress(AttributeError, TypeError):  # a subclass may have another kind of client
            backend.client.connection_pool.disconnect(inuse_connections=False)


class SQLAlchemy(Store):
    package = "sqlalchemy"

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
    """A database of Django's, as the result backend.

    The probe keeps the settings of the worker's start, but tries later logins first. The configured database may be a
    placeholder for those of tenants on the same server. Until it has accepted a connection, a tenant's stands in.
    """

    package = "django.db"

    def __init__(self, alias: str) -> None:
        super().__init__(None)
        self.alias = alias
        self._class, self._settings = type(self._connection), dict(self._connection.settings_dict)
        self._settings["OPTIONS"] = {key: value for key, value in self._settings["OPTIONS"].items() if key != "pool"}
        if self._class.vendor in ("postgresql", "mysql"):
            self._settings["OPTIONS"]["connect_timeout"] = _TIMEOUT

        self._logins: _Logins = shared(_Logins)
        self._held: weakref.WeakSet[Any] = weakref.WeakSet()  # the connections that have set held_at
        sys.modules["django.db.backends.signals"].connection_created.connect(self._note_connection)

    @property
    def _connection(self) -> Any:
        return sys.modules["django.db"].connections[self.alias]

    def _on_server(self, connection: Any) -> bool:
        keys = ("NAME",) if self._class.vendor == "sqlite" else ("HOST", "PORT")
        return all(connection.settings_dict.get(key) == self._settings[key] for key in keys)

    def _note_connection(self, connection: Any, **_: object) -> None:
        self._share_login(connection, accepted=True)
        if connection is self._connection:  # not a probe's
            self._note_use(connection)
            if self._execute not in connection.execute_wrappers:
                connection.execute_wrappers.insert(0, self._execute)  # Django removes a temporary one from the end

    def _execute(self, execute: Callable[..., Any], sql: Any, params: Any, many: bool, context: dict[str, Any]) -> Any:
        result = execute(sql, params, many, context)
        self._note_use(context["connection"], writes=isinstance(sql, str) and sql[:6].upper() in _WRITES)
        return result

    def _note_use(self, connection: Any, writes: bool = False) -> None:
        if self._on_server(connection):
            self._held.add(connection)
            self.status.held_at = time.monotonic()
            if writes:
                self.status.seen_writable = True

    def note_end(self) -> None:
        if self._held and self._connection in self._held and not self._connection.connection:
            self._held.discard(self._connection)
            self.status.held_at = 0

    def _share_login(self, connection: Any, accepted: bool = False) -> None:
        """A login that has not been accepted yet counts only if it is renewed, or is the first of a tenant."""
        if connection.alias != self.alias or not self._on_server(connection):
            return

        login = {key: connection.settings_dict[key] for key in _LOGIN}
        text = json.dumps(login, default=str).encode()[:_Logins.tenant.size]
        if login["NAME"] != self._settings["NAME"]:
            if accepted or not self._logins.tenant:
                self._logins.tenant = text
        elif accepted:
            self._logins.accepted = text
        elif any(login[key] != self._settings[key] for key in _LOGIN):
            self._logins.current = text

    def note_failure(self, error: BaseException) -> float:
        self._share_login(self._connection)
        return math.inf

    def _probe(self) -> None:
        self._share_login(self._connection)
        logins = self._logins
        texts = logins.current, logins.accepted, b"{}", b"" if logins.accepted else logins.tenant
        choices = [self._settings | json.loads(text) for text in texts if text]

        errors = []
        for index, settings in enumerate(choices):
            if settings in choices[:index]:
                continue
            try:
                with closing(self._class(settings, self.alias)) as connection:
                    setattr(connection, _IS_PROBE, True)
                    return _probe_sql(connection.vendor, connection.cursor(), self.always_written)
            except Exception as error:
                errors.append(error)
        raise max(errors, key=lambda error: (isinstance(error, Doubtful), _is_full(error)))  # of a login that is valid

    def disconnect(self, backend: Any) -> None:
        if not self.in_transaction():
            with suppress(Exception):  # Django forgets the connection even so
                self._connection.close()

    def in_transaction(self) -> bool:
        return bool(self._connection.in_atomic_block)


class DefaultDatabase(DjangoDatabase):
    """Django's default database, once a task has tried to connect to its server."""

    name = "the database"
    hint = "database"
    always_written = False

    def __init__(self) -> None:
        super().__init__("default")

    def _note_connection(self, connection: Any, **_: object) -> None:
        super()._note_connection(connection)
        setattr(connection, _OPENED_AT, time.monotonic())
        if self._on_server(connection) and not hasattr(connection, _IS_PROBE):
            self.status.used = True

    def note_failure(self, error: BaseException) -> float:
        super().note_failure(error)
        if not self._connection.errors_occurred:
            return math.inf

        if self._on_server(self._connection):  # a connection that fails sends no signal
            self.status.used = True
        if any(error_code(cause) in _READ_ONLY for cause in causes(error)):
            self.status.takes_writes = True
        return math.inf if _is_bad_query(causes(error)[-1]) else getattr(self._connection, _OPENED_AT, math.inf)


class OtherBackend(Store):
    """A backend that can only be asked to read. It may not permit even that."""

    always_written = False

    def __init__(self, backend: Any) -> None:
        super().__init__(backend)
        self._readers: dict[int, Any] = {}  # by process. A backend cannot be closed, so the probes share one

    def _probe(self) -> None:
        try:
            if os.getpid() not in self._readers:
                self._readers[os.getpid()] = type(self.backend)(app=self.backend.app, url=self.backend.url)
            self._readers[os.getpid()]._get_task_meta_for(_PROBE_ID)
        except Exception as error:
            raise Doubtful(type(error).__name__) from error  # the message might contain a password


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
    return DefaultDatabase()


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
        if not _is_bad_query(error):
            raise
    if read_only:
        raise Doubtful("it is read-only")


def _is_full(error: BaseException) -> bool:
    """Reports whether a store has refused a connection because it has no free one."""
    return bool(_FULL.search(str(error)))


def _is_bad_query(error: BaseException) -> bool:
    """Reports whether a database has answered that a query is wrong, not permitted or not supported."""
    return any(cls.__name__ in _BAD_QUERY for cls in type(error).__mro__)


def causes(error: BaseException | None) -> list[BaseException]:
    """Returns the error and its causes. The last is the root cause."""
    chain: list[BaseException] = []
    while error is not None and error not in chain:
        chain.append(error)
        error = error.__cause__ or error.__context__
    return chain


def modules_of(error: BaseException) -> set[str]:
    """Returns the modules that define the classes of an error and its causes."""
    return {cls.__module__ for cause in causes(error) for cls in type(cause).__mro__}


def error_code(error: BaseException) -> object:
    """Returns the SQLSTATE, the number of an error of MySQL or the system, or None."""
    numbered = len(error.args) == 2 and isinstance(error.args[0], int)
    return error.args[0] if numbered else getattr(error, "pgcode", None) or getattr(error, "sqlstate", None)
