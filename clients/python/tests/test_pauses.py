"""The rule for outages, on a fake clock."""
import json
import os
import sys
import unittest
from collections.abc import Callable
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from unittest import mock

from celery import Celery, signals
from celery.backends.base import BaseBackend
from qserver.celery import _backend, _give_backs, _outage, _stores


class DatabaseError(Exception):
    __module__ = "django.db.utils"


class Clock:
    def __init__(self) -> None:
        self.now = 1000.0
        self.on_sleep: Callable[[], object] = lambda: None

    def monotonic(self) -> float:
        self.now += 1e-6
        return self.now

    def time(self) -> float:
        return 1_800_000_000 + self.now

    def sleep(self, seconds: float) -> None:
        self.now += seconds
        self.on_sleep()


class SimpleTask:
    def __init__(self, request: SimpleNamespace) -> None:
        self.request = request


class Base(unittest.TestCase):
    def setUp(self) -> None:
        self.clock = Clock()
        for module in _backend, _give_backs, _outage, _stores:
            self.enterContext(mock.patch.object(module, "time", self.clock))

        self.errors: dict[str, str] = {}  # by task, as the server keeps them
        self.boot()

    def boot(self) -> None:
        """Replaces the worker with a new one, whose probe fails."""
        self.store = _stores.Store(None)
        self.probe = self.store._probe = mock.Mock(side_effect=ConnectionError("refused"))
        self.app = Celery(set_as_current=False)
        self.boot_with(self.store, None)
        self.store.status.used = True

    def boot_with(self, backend: _stores.Store | None, database: _stores.Store | None) -> None:
        with (
            mock.patch.object(_outage, "store_of_backend", return_value=backend),
            mock.patch.object(_outage, "default_database", return_value=database),
        ):
            self.outage = _outage.Outage(self.app, bool)

    def pass_over(self, task_id: str, acks_late: bool = True) -> float:
        return self.outage.pass_over(self.errors.get(task_id, ""), acks_late)

    def start(self, task_id: str) -> SimpleNamespace:
        give_backs = _give_backs.GiveBacks(self.errors.get(task_id))
        writes_to = give_backs.store if give_backs.expects_writes else None
        properties = {_outage.SPENT: not give_backs.next, _outage.WRITES_TO: writes_to}
        request = SimpleNamespace(id=task_id, give_backs=give_backs, properties=properties)
        signals.task_prerun.send(sender=SimpleTask(request))
        return request

    def finish(self, request: SimpleNamespace, error: Exception = OSError()) -> float | None:
        """Fails a task, and returns its delay, or None if it has used an attempt."""
        if not self.outage.excuses(request, error):
            self.errors[request.id] = repr(error)
            return None

        self.errors[request.id] = self.outage.next_error(request.give_backs, _outage.StoreDown.after(error))
        return _give_backs.DELAYS[request.give_backs.next - 1]

    def attempt(self, task_id: str, error: Exception = OSError()) -> float | None:
        return self.finish(self.start(task_id), error)

    def succeed(self) -> None:
        signals.task_success.send(sender=mock.Mock(app=self.app, **{"request.is_eager": False}), result=None)

    def sit_out(self) -> int:
        """Returns the length of the pause."""
        began = self.clock.now
        while self.outage.paused():
            self.clock.now += 0.1
        return round(self.clock.now - began)

    def recover(self) -> None:
        self.probe.side_effect = None
        with self.assertLogs("qserver"):
            self.watch(1)

    def watch(self, seconds: float, *events: tuple[float, Callable[[], object]]) -> list[tuple[int, str | None]]:
        """Runs the watcher, and each event at its second. Returns the hints, with their seconds."""
        began, due, hints = self.clock.now, [*events, (seconds, self.outage.stop)], []

        def on_sleep() -> None:
            if due and self.clock.now - began >= due[0][0]:
                due.pop(0)[1]()

        self.clock.on_sleep, self.outage._progress.stopped = on_sleep, False
        self.outage._watch(lambda word: hints.append((int(self.clock.now - began), word)))
        return hints


class Pauses(Base):
    def test_doubling_and_reset(self) -> None:
        lengths = []
        for _ in range(8):
            self.attempt("a")
            lengths.append(self.sit_out())
        self.assertEqual(lengths, [1, 2, 4, 8, 16, 32, 60, 60])

        self.succeed()
        self.attempt("a")
        self.assertEqual(self.sit_out(), 1)

    def test_tasks_that_were_running_do_not_lengthen_it(self) -> None:
        first, *others = map(self.start, "abcd")
        self.finish(first)
        for request in others:
            self.finish(request)
            self.assertEqual(self.sit_out(), 1)

    def test_it_ends_when_the_store_works(self) -> None:
        for _ in range(6):
            self.attempt("a")
            self.sit_out()
        self.attempt("a")

        self.probe.side_effect = None
        with self.assertLogs("qserver") as logs:
            self.watch(1)
        self.assertFalse(self.outage.paused())
        self.assertIn("the result backend accepts writes again", logs.output[-1])

    def test_hint_and_log(self) -> None:
        self.attempt("a")
        self.probe.reset_mock()
        with self.assertLogs("qserver") as logs:
            hints = self.watch(100, (80.5, self.succeed))
        self.assertEqual(hints, [*((second, "results") for second in range(0, 81, 5)), (80, None)])
        self.assertEqual(["does not accept writes (ConnectionError: refused)" in line for line in logs.output], [True] * 2)
        self.assertIn(self.probe.call_count, range(70, 82))


class Notes(Base):
    def test_shared_cases(self) -> None:
        cases = json.loads((Path(__file__).parents[2] / "testdata" / "give-backs.json").read_text())
        self.assertEqual(list(_give_backs.WAITS), cases["waits"])
        self.assertEqual(list(_give_backs.DELAYS), cases["delays"])

        for job in cases["jobs"]:
            with self.subTest(job):
                read = _give_backs.GiveBacks(job["error"])
                self.assertEqual(read.earlier_error, job["earlier"])
                self.assertEqual(read.store, job["store"])
                self.assertEqual(read.time if read.store else None, job["time"])
                self.assertEqual(read.next, job["next"])
                self.assertEqual(read.expects_writes, bool(job["store"]) and not job.get("for_reads"))

    def test_text(self) -> None:
        first = _give_backs.GiveBacks("KeyError: id\n  at 3").next_error("results", "OSError: one")
        second = _give_backs.GiveBacks(first).next_error("database", "OSError: two\nframes")
        self.assertEqual(second, "KeyError: id\n  at 3\nwaiting for database: OSError: two\ngive-back 2 at 1800001000")

    def test_long_and_invalid_errors(self) -> None:
        for padding in range(3):
            error = _give_backs.GiveBacks("x" * padding + "✗" * 2000).next_error("database", "\udcff" + "✗" * 2000)
            self.assertLessEqual(len(error.encode()), 4096)
            note = f"waiting for database: ?{'✗' * 169}...\ngive-back 1 at 1800001000"
            self.assertTrue(error.endswith("✗\n" + note), error)


class GiveBacks(Base):
    def play(self, seconds: float, between: Callable[[], object]) -> list[int]:
        """Delivers a failing task whenever it is due, until it uses an attempt. Returns the seconds of its runs."""
        began, runs = self.clock.now, []
        while self.clock.now < began + seconds:
            if not (delay := self.pass_over("a")):
                runs.append(int(self.clock.now - began))
                if not (delay := self.attempt("a")):
                    break
            self.clock.now += delay
            between()
        return runs

    def test_long_outage_costs_no_attempt(self) -> None:
        self.succeed()
        self.assertEqual(self.play(12 * 3600, lambda: None), [0, 60, 300, 1260, 5100])
        self.assertIn("give-back 5", self.errors["a"])

    def test_task_that_fails_among_healthy_ones(self) -> None:
        self.assertEqual(self.play(12 * 3600, self.succeed), [0, 60, 300, 1260, 5100, 23100])
        self.assertEqual(self.errors["a"], "OSError()")

    def test_task_that_crashes_the_store_in_each_new_worker(self) -> None:
        delays = []
        for _ in range(6):
            self.boot()
            self.probe.side_effect = None
            self.assertEqual(self.pass_over("a"), 0)
            self.probe.side_effect = ConnectionError
            delays.append(self.attempt("a"))
        self.assertEqual(delays, [5, 10, 15, 20, 25, None])

    def test_new_worker_checks_the_named_store_for_writes(self) -> None:
        self.attempt("a")
        self.boot()
        self.store.status.used = self.store.status.takes_writes = False
        self.probe.side_effect = _stores.Doubtful("it is read-only")
        self.assertIsNone(self.store.ask())

        self.assertEqual(self.pass_over("a"), 5)
        self.assertFalse(self.outage.paused())
        self.errors["b"] = self.errors["a"].replace("results", "redis")
        self.assertEqual(self.pass_over("b"), 0, "this worker has no such store")

    def test_ready_after_the_recovery_although_others_succeed(self) -> None:
        self.play(2000, self.succeed)
        delays = []
        with self.assertLogs("qserver"):
            hints = self.watch(
                20, (1, lambda: delays.append(self.pass_over("a"))), (2, self.succeed),
                (10, lambda: self.probe.reset_mock(side_effect=True)),
                (11.3, lambda: delays.append(self.pass_over("a"))),
            )
        self.assertEqual(delays, [20, 0])
        self.assertEqual(hints[-1][1], None)
        self.assertIn(hints[-1][0], (10, 11), "the hint must last while the task waits")

    def test_thousands_of_tasks_share_a_slow_check(self) -> None:
        def probe(error: type[Exception] | None) -> None:
            self.clock.now += 3
            if error:
                raise error

        self.attempt("a")
        for error, delay in (TimeoutError, 5), (None, 0):
            self.boot()
            self.probe.side_effect = partial(probe, error)
            for _ in range(1000):
                self.assertEqual(self.pass_over("a"), delay)
                self.clock.now += 0.0005
                self.succeed()
            self.assertEqual(self.probe.call_count, 1, error)

    def test_early_acks_wait_for_a_quarter_of_an_hour(self) -> None:
        self.assertEqual(self.pass_over("b", acks_late=False), 0)
        self.probe.assert_not_called()

        self.attempt("a")
        began = self.clock.now
        while self.pass_over("b", acks_late=False):
            self.clock.now += 5
            self.succeed()
        self.assertAlmostEqual(self.clock.now - began, 900, delta=5)

        self.attempt("a")
        self.assertEqual(self.pass_over("b", acks_late=False), 0, "a wrong check must hold them up only once")

    def test_early_acks_wait_in_the_next_outage_too(self) -> None:
        self.attempt("a")
        self.succeed()
        self.clock.now += 2
        self.probe.side_effect = None
        self.watch(70)

        self.clock.now += 3600
        self.probe.side_effect = ConnectionError
        self.attempt("b")
        self.assertEqual(self.pass_over("c", acks_late=False), 5)
        self.recover()
        self.assertEqual(self.pass_over("c", acks_late=False), 0)

    def test_task_that_fails_just_after_the_outage(self) -> None:
        self.attempt("a")
        self.sit_out()
        trial = self.start("b")
        self.recover()
        self.assertEqual(self.finish(trial), 5)
        self.assertIsNone(self.attempt("c"))

    def test_connection_that_is_older_than_the_outage(self) -> None:
        opened_at = self.clock.now
        self.attempt("a")
        self.recover()

        self.store.note_failure, self.store.disconnect = lambda _: opened_at, mock.Mock()
        self.assertEqual(self.attempt("b"), 5)
        self.store.disconnect.assert_called_once()


class Checks(Base):
    def test_ordinary_failures(self) -> None:
        self.probe.side_effect = None
        for number in range(300):
            self.assertIsNone(self.attempt(str(number), KeyError(number)))
            self.clock.now += 0.01
        self.assertEqual(self.probe.call_count, 3)

        self.attempt("a", OSError(1, "harmless"))
        self.probe.side_effect = ConnectionError
        self.assertIsNone(self.attempt("b", OSError(1, "harmless")))
        self.assertEqual(self.attempt("c", OSError(5, "another kind")), 5)

    def test_own_connection_is_the_last_one(self) -> None:
        self.store.disconnect = lambda _: self.probe.reset_mock(side_effect=True)
        self.assertIsNone(self.attempt("a"))
        self.assertFalse(self.outage.paused())

    def test_read_only_postgresql(self) -> None:
        for source, always_written, takes_writes, wanted in (
            ("configuration file", False, False, None),
            ("configuration file", False, True, "it is read-only"),
            ("user", False, True, None),
            ("user", True, True, "it is read-only"),
        ):
            with self.subTest(source=source, always_written=always_written, takes_writes=takes_writes):
                cursor = mock.Mock(**{"fetchall.return_value": [("on", "on", source)]})
                self.store.status.takes_writes = takes_writes
                self.store._probe = partial(_stores._probe_sql, "postgresql", cursor, always_written)
                self.assertEqual(self.store.ask(), wanted)

    def test_read_only_mysql(self) -> None:
        for value, wanted in ("OFF", None), ("0", None), ("ON", "it is read-only"), ("1", "it is read-only"):
            cursor = mock.Mock(**{"fetchall.return_value": [("innodb_read_only", value), ("read_only", "OFF")]})
            self.store._probe = partial(_stores._probe_sql, "mysql", cursor, True)
            self.assertEqual(self.store.ask(), wanted, value)

    def test_backend_that_never_permitted_the_probe(self) -> None:
        backend = type("Forbidding", (BaseBackend,), {"_get_task_meta_for": mock.Mock(side_effect=PermissionError)})
        self.assertIsNone(_stores.OtherBackend(backend(self.app)).ask())

    def test_backend_that_logs_in_through_a_callback(self) -> None:
        from celery.backends.database import DatabaseBackend
        from celery.backends.database.session import SessionManager

        class Manager(SessionManager):
            """Has the callback of Celery 5.7."""

            def __init__(self, engine_callback: object = None) -> None:
                super().__init__()
                self.logs_in = engine_callback is not None

            def get_engine(self, *args: object, **kwargs: object) -> object:
                if not self.logs_in:
                    raise ConnectionError("no password supplied")
                return super().get_engine(*args, **kwargs)

        backend = DatabaseBackend(url="sqlite://", app=self.app)
        backend.session_manager = Manager(engine_callback=print)
        self.assertIsNone(_stores.SQLAlchemy(backend).ask())


class DjangoCase(Base):
    """A stand-in for Django, whose server accepts the pairs of database and user in self.accepted."""

    def setUp(self) -> None:
        super().setUp()
        test, receivers = self, []

        class Connection:
            vendor, errors_occurred, in_atomic_block, connection = "postgresql", False, False, None

            def __init__(self, settings: dict[str, object], alias: str) -> None:
                self.settings_dict, self.alias, self.execute_wrappers = settings, alias, []

            def close(self) -> None:
                self.connection = None

            def cursor(self) -> mock.Mock:
                if (self.settings_dict["NAME"], self.settings_dict["USER"]) not in test.accepted:
                    self.errors_occurred = True
                    raise ConnectionError("refused")
                if test.full:
                    self.errors_occurred = True
                    raise DatabaseError('FATAL:  too many connections for role "boot"')

                self.connection = object()
                for receiver in receivers:
                    receiver(connection=self)
                return mock.Mock(**{"fetchall.return_value": [(test.read_only, "off", "default")]})

        self.full, self.read_only = False, "off"
        self.accepted = {("app", "boot")}
        self.settings = {"HOST": "db", "PORT": 1, "NAME": "app", "USER": "boot", "PASSWORD": "", "OPTIONS": {}}
        self.connection = Connection(self.settings, "default")
        self.enterContext(mock.patch.dict(sys.modules, {
            "django.db": SimpleNamespace(connections={"default": self.connection}),
            "django.db.backends.signals": mock.Mock(**{"connection_created.connect": receivers.append}),
        }))
        self.store = _stores.DefaultDatabase()

    def use(self, **settings: object) -> None:
        """Runs a task that connects with other settings."""
        self.settings.update(settings)
        try:
            self.connection.cursor()
        except ConnectionError as error:
            self.store.note_failure(error)


class Django(DjangoCase):
    def test_disabled_login_of_a_tenant(self) -> None:
        self.use(USER="disabled")
        self.assertIsNone(self.store.ask())

        self.accepted = {("app", "renewed")}
        self.use(USER="renewed")
        self.use(USER="disabled")
        self.assertIsNone(self.store.ask(), "the login of the start has expired")

        self.accepted = set()
        self.assertEqual(self.store.ask(), "ConnectionError: refused")

    def test_renewed_login(self) -> None:
        self.use()
        self.accepted = {("app", "renewed")}
        self.settings["USER"] = "renewed"
        self.assertIsNone(self.store.ask())

        self.use(HOST="elsewhere", USER="stranger")
        self.assertIsNone(self.store.ask())

    def test_login_that_a_child_has_renewed(self) -> None:
        self.accepted = {("app", "renewed")}
        if not (child := os.fork()):
            try:
                self.use(USER="renewed")
            finally:
                os._exit(0)
        os.waitpid(child, 0)
        self.assertIsNone(self.store.ask())

    def test_tenants_on_the_same_server(self) -> None:
        for configured in {("app", "boot")}, set():  # the second is a placeholder
            self.setUp()
            self.use(HOST="elsewhere", NAME="tenant")
            self.assertFalse(self.store.status.used)

            self.accepted = set()
            self.use(HOST="db")
            self.assertTrue(self.store.status.used)
            self.assertEqual(self.store.ask(), "ConnectionError: refused")

            self.accepted = {("tenant", "boot"), *configured}
            self.use(NAME="dropped")
            self.assertIsNone(self.store.ask(), configured)

    def test_tenant_does_not_stand_in_for_a_database_that_exists(self) -> None:
        self.use()
        self.accepted = {("tenant", "boot")}
        self.use(NAME="tenant")
        self.assertEqual(self.store.ask(), "ConnectionError: refused")

    def test_bad_query_does_not_show_a_stale_connection(self) -> None:
        self.use()
        self.connection.errors_occurred = True
        self.assertLess(self.store.note_failure(ConnectionError()), float("inf"))
        self.assertEqual(self.store.note_failure(type("ProgrammingError", (Exception,), {})()), float("inf"))


class DjangoOutages(DjangoCase):
    def setUp(self) -> None:
        super().setUp()
        self.boot_with(None, self.store)

    def query(self, sql: str = "SELECT 1") -> None:
        for wrapper in self.connection.execute_wrappers:
            wrapper(mock.Mock(), sql, None, False, {"connection": self.connection})

    def blip(self, task_id: str) -> None:
        """Fails a task while the database restarts."""
        accepted, self.accepted = self.accepted, set()
        self.use()
        self.assertTrue(self.attempt(task_id, DatabaseError()))
        self.accepted, self.connection.errors_occurred = accepted, False

    def test_own_connections_fill_the_limit(self) -> None:
        self.blip("a")
        self.use()
        self.full = True
        with self.assertLogs("qserver"):
            self.watch(2)

        self.assertEqual(self.pass_over("a"), 0)
        self.assertEqual(self.pass_over("b", acks_late=False), 0)
        self.assertIsNone(self.attempt("c", ValueError()))

    def test_shortage_of_connections(self) -> None:
        self.use()
        self.full = True
        self.assertEqual(self.attempt("a", DatabaseError()), 5, "another child's connection does not help it")

        self.clock.now += 2
        self.succeed()
        self.assertEqual(self.pass_over("a"), 5, "that task needed no database")

        self.query()
        with self.assertLogs("qserver"):
            self.watch(2)
        self.assertEqual(self.pass_over("a"), 0, "an old connection has worked")

        self.connection.close()
        signals.task_postrun.send(sender=mock.Mock(app=self.app))
        self.clock.now += 2
        self.assertEqual(self.pass_over("a"), 5, "that connection is closed")

    def test_replica_that_restarts(self) -> None:
        self.read_only = "on"
        self.blip("a")
        self.assertRegex(self.errors["a"], r"give-back 1 at \d+ for reads$")

        with self.assertLogs("qserver"):
            self.watch(2)
        self.assertEqual(self.pass_over("a"), 0)

    def test_primary_that_returns_as_a_standby(self) -> None:
        self.use()
        self.query("insert into orders default values")
        self.blip("a")
        self.read_only = "on"
        with self.assertLogs("qserver"):
            self.watch(2)
        self.assertEqual(self.pass_over("a"), 5)

    def test_note_that_expects_writes_affects_no_other_task(self) -> None:
        self.read_only = "on"
        self.use()
        self.errors["a"] = _give_backs.GiveBacks("").next_error("database", "refused")
        self.assertEqual(self.pass_over("a"), 5)
        with self.assertLogs("qserver") as logs:
            self.assertEqual(self.watch(2), [(0, "database")])
        self.assertIn("(it is read-only), so the jobs that need it wait until it does", logs.output[0])

        self.assertEqual(self.pass_over("b", acks_late=False), 0)
        self.assertIsNone(self.attempt("c", ValueError()))
        self.assertEqual(self.attempt("a", ValueError()), 10)
        self.assertRegex(self.errors["a"], r"give-back 2 at \d+$")
        self.assertFalse(self.outage.paused())

    def test_note_of_an_unused_database_affects_no_other_task(self) -> None:
        self.accepted = set()
        self.errors["a"] = _give_backs.GiveBacks("").next_error("database", "refused")
        running = self.start("b")
        self.assertEqual(self.pass_over("a"), 5)
        self.assertIsNone(self.finish(running, ValueError()))
        self.assertEqual(self.pass_over("c", acks_late=False), 0)

        self.accepted = {("app", "boot")}
        self.assertIsNone(self.store.ask())
        self.assertFalse(self.store.status.used, "a probe is no use")

    def test_early_acks_wait_only_for_a_database_that_was_writable(self) -> None:
        for sql, delay in ("SELECT 1", 0), ("UPDATE orders SET paid = true", 5):
            self.setUp()
            self.use()
            self.query(sql)
            self.read_only, self.connection.errors_occurred = "on", True
            self.assertEqual(self.attempt("a", DatabaseError(1290, "read-only")), 5)
            self.assertEqual(self.pass_over("b", acks_late=False), delay, sql)

    def test_note_names_the_store_that_the_error_blames(self) -> None:
        backend = _stores.Redis(None)
        backend._probe, backend.status.used = mock.Mock(side_effect=ConnectionError), True
        self.boot_with(backend, self.store)
        self.assertTrue(self.outage.refuses(backend))

        self.blip("a")
        self.assertIn("waiting for database", self.errors["a"])
        self.attempt("b", type("Refused", (Exception,), {"__module__": "redis.exceptions"})())
        self.assertIn("waiting for results", self.errors["b"])


class Results(Base):
    """The probe always fails."""

    def setUp(self) -> None:
        super().setUp()
        self.enterContext(mock.patch.object(_outage, "_POLL", 1))

    def store_result(self, write: Callable[..., object]) -> object:
        return _backend._waiting(write, idempotent=True)(self.app.backend)

    def fail_for(self, seconds: float) -> mock.Mock:
        end = self.clock.now + seconds

        def write(_: object) -> None:
            if self.clock.now < end:
                raise OSError
        return mock.Mock(side_effect=write)

    def test_write_is_repeated_although_the_check_fails(self) -> None:
        began, write = self.clock.now, self.fail_for(7200)
        self.store_result(write)
        self.assertLess(self.clock.now - began, 7200 + 61)
        self.assertLess(write.call_count, 130)
        self.assertEqual(self.outage.down(), [])

    def test_hint_lasts_while_other_tasks_succeed(self) -> None:
        began, seen = self.clock.now, set()

        def on_sleep() -> None:
            self.outage._progress.succeeded_at = self.clock.monotonic()
            if self.clock.now > began + 2:
                seen.add((self.outage.paused(), *(store.hint for store in self.outage.down())))

        self.clock.on_sleep = on_sleep
        self.store_result(self.fail_for(600))
        self.assertEqual(seen, {(False, "results")})

    def test_time_limit_is_postponed_only_while_a_task_waits(self) -> None:
        pool, result = mock.Mock(), mock.Mock(**{"ready.return_value": False})
        kill = pool.on_hard_timeout
        _outage.postpone_time_limits(self.outage, pool, mock.Mock())

        self.attempt("a")
        self.clock.now += 10
        pool.on_hard_timeout(result)
        self.assertEqual(kill.call_count, 1, "a task that hangs must not stop the worker")

        self.clock.on_sleep = lambda: pool.on_hard_timeout(result)
        self.store_result(self.fail_for(600))
        self.assertEqual(kill.call_count, 1)

    def test_time_limits_spare_a_repeated_write_that_hangs(self) -> None:
        pool, result = mock.Mock(), mock.Mock(**{"ready.return_value": False})
        kill = pool.on_hard_timeout
        _outage.postpone_time_limits(self.outage, pool, mock.Mock())
        errors = [type("Timeout", (BaseException,), {"__module__": "gevent.timeout"}), OSError]

        def write(_: object) -> None:
            if len(errors) == 1:
                self.clock.now += 600
                pool.on_hard_timeout(result)
            if errors:
                raise errors.pop()

        self.store_result(write)
        kill.assert_not_called()

    def test_outage_soon_after_a_stale_connection(self) -> None:
        self.probe.side_effect = None
        self.store_result(mock.Mock(side_effect=[OSError, None]))

        self.probe.side_effect = ConnectionError
        self.store_result(self.fail_for(10))

    def test_result_that_crashes_the_store(self) -> None:
        def crash(_: object) -> None:
            self.probe.side_effect = ConnectionError
            raise OSError

        def restart() -> None:
            self.probe.side_effect = None
            self.store.ask()

        write, request = mock.Mock(side_effect=crash), self.start("a")
        self.clock.on_sleep = restart
        with mock.patch.object(_backend, "get_current_task", return_value=SimpleTask(request)):
            self.assertRaises(OSError, self.store_result, write)
        self.assertEqual(write.call_count, 6)
        self.assertIsNone(self.finish(request), "another run would crash it six more times")

    def test_wait_ends_if_other_results_are_stored_for_an_hour(self) -> None:
        began = self.clock.now
        self.enterContext(mock.patch.object(_outage, "_POLL", 20))
        self.clock.on_sleep = lambda: self.store_result(lambda _: None)
        self.assertRaises(OSError, self.store_result, self.fail_for(7200))
        self.assertGreater(self.clock.now - began, 3600)
