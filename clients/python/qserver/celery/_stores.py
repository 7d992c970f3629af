"""Asks the stores of an application whether they accept writes. Each probe has a new connection, and writes nothing."""

import ctypes
import mmap
import os
import sys
import threading
from collections.abc import Iterator
from contextlib import closing, suppress
from typing import Any, NamedTuple

_TIMEOUT = 3  # seconds for a connection or a reply
_MAX_REASON = 300  # bytes
_PROBE_ID = "qserver-probe"
_MYSQL_READ_ONLY = 1290, 1792, 1836
_POSTGRESQL_READ_ONLY = "25006"
_OUTAGES = "_qserver_outages"  # an attribute of a Django connection: how many outages had ended when it was opened


class Refusal(NamedTuple):
    reason: str
    maybe_by_design: bool = False  # then it is an outage only if the store is known to take writes


class Status(ctypes.Structure):
    """What a worker and its child processes know about a store. It lives in memory that they share."""

    _fields_ = (
        ("used", ctypes.c_bool),
        ("takes_writes", ctypes.c_bool),  # it has been seen writable, or a task has tried to write to it
        ("down", ctypes.c_bool),
        ("reason", ctypes.c_char * _MAX_REASON),
        ("outages", ctypes.c_uint),  # that have ended
    )


def shared_flag() -> ctypes.c_bool:
    """Returns a flag that the processes forked later share with this one."""
    return ctypes.c_bool.from_buffer(mmap.mmap(-1, 1))


class Store:
    """Create it before the pool forks."""

    name = "the result backend"
    needs_baseline = False  # whether to probe it at its first use, to learn what is normal

    def __init__(self) -> None:
        self.status = Status.from_buffer(mmap.mmap(-1, ctypes.sizeof(Status)))

    def mark_down(self, reason: str) -> None:
        self.status.reason = reason.encode(errors="replace")[:_MAX_REASON]
        self.status.down = True

    def ask(self) -> str | None:
        """Returns why the store does not accept writes, or None. It takes a few seconds at most."""
        answers: list[Refusal | None] = []

        def run() -> None:
            try:
                answers.append(self._probe())
            except (AttributeError, TypeError):  # a subclass with another kind of client cannot be asked
                answers.append(None)
            except Exception as error:
                first_line = str(error).partition("\n")[0]
                answers.append(Refusal(f"{type(error).__name__}: {first_line}"))

        thread = threading.Thread(target=run, name="qserver-probe", daemon=True)  # not every driver has timeouts
        thread.start()
        thread.join(2 * _TIMEOUT)

        refusal = answers[0] if answers else Refusal("it does not answer")
        if not refusal:
            self.status.takes_writes = True
            return None
        return None if refusal.maybe_by_design and not self.status.takes_writes else refusal.reason

    def _probe(self) -> Refusal | None:
        """Raises if the store is unavailable. A store that forbids the probe counts as writable."""
        raise NotImplementedError

    def note_failure(self, error: BaseException) -> None:
        """Learns from the error of the calling thread's task whether, and how, the application uses the store."""

    def disconnect(self, backend: Any) -> None:
        """Closes the calling thread's connections, which may lead to a server that has been replaced."""

    def drop_stale_connection(self) -> bool:
        """Closes the calling thread's connection if it is older than the latest outage, and reports whether it was."""
        return False

    def in_transaction(self) -> bool:
        """Reports whether a write of the calling thread is part of a transaction, so that it cannot be repeated."""
        return False


class Redis(Store):
    def __init__(self, backend: Any) -> None:
        super().__init__()
        self._backend = backend

    def _probe(self) -> Refusal | None:
        from redis.exceptions import NoPermissionError

        timeouts = self._backend.connparams.keys() & {"socket_timeout", "socket_connect_timeout"}
        client = self._backend._create_client(**self._backend.connparams | dict.fromkeys(timeouts, _TIMEOUT))
        try:
            with suppress(NoPermissionError):
                client.set(self._backend.get_key_for_task(_PROBE_ID), 1, xx=True)  # the key does not exist
        finally:
            client.connection_pool.disconnect()
        return None

    def disconnect(self, backend: Any) -> None:
        with suppress(AttributeError, TypeError):  # a subclass may have another kind of client
            backend.client.connection_pool.disconnect(inuse_connections=False)


class SQLAlchemy(Store):
    def __init__(self, backend: Any) -> None:
        super().__init__()
        self._backend = backend

    def _probe(self) -> Refusal | None:
        url, options = self._backend.url, dict(self._backend.engine_options)
        driver = sys.modules["sqlalchemy.engine"].make_url(url).get_driver_name()
        if driver in ("psycopg", "psycopg2", "mysqldb", "pymysql"):
            options["connect_args"] = {**options.get("connect_args", {}), "connect_timeout": _TIMEOUT}

        engine = type(self._backend.session_manager)().get_engine(url, **options)  # a new manager has no pool
        with closing(engine.raw_connection()) as connection:
            return _probe_sql(engine.dialect.name, connection.cursor(), always_written=True)

    def disconnect(self, backend: Any) -> None:
        for engine in backend.session_manager._engines.values():
            engine.dispose()


class DjangoDatabase(Store):
    """A database of Django's, as the result backend."""

    always_written = True

    def __init__(self, alias: str) -> None:
        super().__init__()
        self.alias = alias

    @property
    def _connection(self) -> Any:
        return sys.modules["django.db"].connections[self.alias]

    def _probe(self) -> Refusal | None:
        own = self._connection
        options = {name: value for name, value in own.settings_dict["OPTIONS"].items() if name != "pool"}
        if own.vendor in ("postgresql", "mysql"):
            options["connect_timeout"] = _TIMEOUT

        with closing(type(own)({**own.settings_dict, "OPTIONS": options}, self.alias)) as connection:
            return _probe_sql(own.vendor, connection.cursor(), self.always_written)

    def disconnect(self, backend: Any) -> None:
        with suppress(Exception):  # Django forgets the connection even so
            self._connection.close()

    def in_transaction(self) -> bool:
        return bool(self._connection.in_atomic_block)


class DefaultDatabase(DjangoDatabase):
    """Django's default database, once a task has tried to connect to it."""

    name = "the database"
    needs_baseline = True
    always_written = False

    def __init__(self) -> None:
        super().__init__("default")
        sys.modules["django.db.backends.signals"].connection_created.connect(self._note_connection)

    def _note_connection(self, connection: Any, **_: object) -> None:
        if connection.alias == self.alias:
            self.status.used = True
            setattr(connection, _OUTAGES, self.status.outages)

    def note_failure(self, error: BaseException) -> None:
        if self._connection.errors_occurred:  # a connection that fails sends no signal
            self.status.used = True
            if any(map(_is_refused_write, _causes(error))):
                self.status.takes_writes = True

    def drop_stale_connection(self) -> bool:
        connection, outages = self._connection, self.status.outages
        if not connection.errors_occurred or getattr(connection, _OUTAGES, outages) == outages:
            return False

        setattr(connection, _OUTAGES, outages)
        self.disconnect(None)
        return True


class OtherBackend(Store):
    """A backend that can only be asked to read. It may not permit even that."""

    needs_baseline = True

    def __init__(self, backend: Any) -> None:
        super().__init__()
        self._backend = backend
        self._readers: dict[int, Any] = {}  # by process. A backend cannot be closed, so the probes share one

    def _probe(self) -> Refusal | None:
        try:
            if os.getpid() not in self._readers:
                self._readers[os.getpid()] = type(self._backend)(app=self._backend.app, url=self._backend.url)
            self._readers[os.getpid()]._get_task_meta_for(_PROBE_ID)
        except Exception as error:
            return Refusal(type(error).__name__, maybe_by_design=True)  # the message might contain a password
        return None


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


def _probe_sql(vendor: str, cursor: Any, always_written: bool) -> Refusal | None:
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
            read_only = any(value != "OFF" for _name, value in cursor.fetchall())
    except Exception as error:
        # Every driver has these classes, for a query that is not permitted or not supported.
        if not {"ProgrammingError", "NotSupportedError"} & {cls.__name__ for cls in type(error).__mro__}:
            raise
    return Refusal("it is read-only", maybe_by_design=not always_written) if read_only else None


def _causes(error: BaseException | None) -> Iterator[BaseException]:
    seen = set()
    while error is not None and id(error) not in seen:
        seen.add(id(error))
        yield error
        error = error.__cause__ or error.__context__


def _is_refused_write(error: BaseException) -> bool:
    if _POSTGRESQL_READ_ONLY in (getattr(error, "pgcode", None), getattr(error, "sqlstate", None)):
        return True
    return any(isinstance(code, int) and code in _MYSQL_READ_ONLY for code in error.args[:1])
