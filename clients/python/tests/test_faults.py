"""Which errors blame a store."""
import sqlite3
import unittest
from contextlib import closing

import django.db
import psycopg2
import redis
import sqlalchemy.exc
from celery.exceptions import SoftTimeLimitExceeded
from kombu.exceptions import OperationalError
from qserver.celery._faults import READ_ONLY
from qserver.celery._stores import Redis, Store
from redis._parsers import BaseParser


def made(module: str, name: str, *args: object, **attributes: object) -> Exception:
    return type(name, (Exception,), {"__module__": module, **attributes})(*args)


def caused(error: Exception, cause: Exception) -> Exception:
    error.__cause__ = cause
    return error


def interrupted(*modules: str) -> Exception:
    """Returns a soft time limit whose stack has a frame of each module."""
    def call() -> None:
        raise SoftTimeLimitExceeded

    call = type(call)(call.__code__, {"__name__": "billiard.pool", "SoftTimeLimitExceeded": SoftTimeLimitExceeded})
    for module in reversed(modules):
        call = eval("lambda: inner()", {"__name__": module, "inner": call})
    try:
        call()
    except SoftTimeLimitExceeded as error:
        return error


class Faults(unittest.TestCase):
    def check(self, store: Store, wanted: str, *errors: Exception) -> None:
        for error in errors:
            _fault, summary = store.blame(error) or (None, "")
            got = "own" if not summary else "write" if READ_ONLY.search(summary) else "connection"
            self.assertEqual(got, wanted, f"{error!r}, {error.__cause__!r}: {summary}")

    def check_sql(self, wanted: str, *errors: Exception) -> None:
        """Each of the driver's errors must count alike inside the wrappers of Django and SQLAlchemy."""
        for error in errors:
            wrapped = django.db.OperationalError(*error.args), sqlalchemy.exc.OperationalError("", (), error)
            self.check(Store(None), wanted, error, *(caused(wrapper, error) for wrapper in wrapped))
            self.check(Redis(None), "own", error)

    def test_postgresql(self) -> None:
        for wanted, states in (
            ("connection", "08006 08P01 28P01 3D000 53300 57P01 57P03 57014 25P03"),
            ("write", "25006 53100"),
            ("own", "23505 40001 40P01 42601 42501 22012 55P03 25P02"),
        ):
            for state in states.split():
                text = "x" * 200 + "read-only" * (wanted == "write")  # the note cuts it off
                self.check_sql(wanted, made("psycopg2.errors", "OperationalError", text, pgcode=state))
                self.check_sql(wanted, made("psycopg.errors", "OperationalError", sqlstate=state))

        self.check_sql("connection", psycopg2.OperationalError(), psycopg2.InterfaceError(), psycopg2.DatabaseError())
        self.check_sql("own", psycopg2.ProgrammingError("no results to fetch"), psycopg2.DataError())

    def test_mysql(self) -> None:
        for wanted, numbers in (
            ("connection", (0, 1040, 1045, 1049, 1053, 1135, 1184, 2002, 2006, 2012, 2013, 3024, 3032)),
            ("write", (1021, 1036, 1792, 1836)),
            ("own", (1054, 1062, 1064, 1205, 1213, 1290, 3819)),
        ):
            self.check_sql(wanted, *(made("MySQLdb", "OperationalError", number, "text") for number in numbers))
        self.check_sql("write", made("pymysql.err", "OperationalError", 1290, "running with the --read-only option"))

    def test_sqlite(self) -> None:
        with closing(sqlite3.connect(":memory:")) as connection:
            connection.execute("PRAGMA query_only = ON")
            for wanted, statement in ("write", "CREATE TABLE a (b)"), ("own", "SELECT * FROM missing"):
                with self.assertRaises(sqlite3.OperationalError) as caught:
                    connection.execute(statement)
                self.check_sql(wanted, caught.exception)

    def test_wrappers_and_other_clients(self) -> None:
        unknown_driver = caused(django.db.OperationalError(), made("pyodbc", "OperationalError"))
        self.check(Store(None), "connection", unknown_driver, sqlalchemy.exc.TimeoutError())
        self.check(Store(None), "connection", ExceptionGroup("", [KeyError(), caused(KeyError(), psycopg2.OperationalError())]))
        for lost in True, False:  # Oracle's driver has one class for most errors, but SQLAlchemy knows their codes
            error = sqlalchemy.exc.DatabaseError("", (), made("oracledb", "DatabaseError"), connection_invalidated=lost)
            self.check(Store(None), "connection" if lost else "own", caused(error, error.orig))
        for store in Store(None), Redis(None):
            self.check(store, "own", django.db.IntegrityError(2013), sqlalchemy.exc.NoResultFound(), OperationalError())
            self.check(store, "own", ConnectionRefusedError(), TimeoutError(), made("requests.exceptions", "ConnectionError"))

    def test_redis(self) -> None:
        for wanted, replies in (
            ("connection", ["NOAUTH x", "WRONGPASS x", "ERR max number of clients reached", "BUSY x", "MASTERDOWN x", "CLUSTERDOWN x"]),
            ("write", [f"{word} x" for word in "READONLY OOM MISCONF NOREPLICAS".split()]),
            ("own", ["WRONGTYPE x", "BUSYGROUP x", "NOSCRIPT x", "NOPERM x", "ERR syntax error"]),
        ):
            for reply in replies:
                plain, in_pipeline = BaseParser.parse_error(reply), BaseParser.parse_error(reply)
                redis.client.Pipeline.annotate_exception(None, in_pipeline, 1, ["SET", "state", "BUSY"])
                self.check(Redis(None), wanted, plain, in_pipeline)
                self.check(Store(None), "own", plain)
        self.check(Redis(None), "connection", redis.TimeoutError(), redis.BusyLoadingError())
        self.check(Redis(None), "own", redis.exceptions.LockError(), redis.WatchError())
        self.assertEqual(Redis(None).blame(redis.ResponseError("MISCONF x"))[1], "read-only: ResponseError: MISCONF x")

    def test_time_limits(self) -> None:
        self.check(Store(None), "connection", interrupted("shop", "django.db.backends.utils"), interrupted("pymysql.connections", "socket"))
        self.check(Redis(None), "connection", interrupted("shop", "redis._parsers.socket", "ssl"))
        after_commit = interrupted("django.db.backends.base.base", "shop", "http.client", "socket")
        self.check(Store(None), "own", interrupted("shop"), interrupted("redis.connection"), after_commit)
