"""The rule for outages, on a fake clock."""
import json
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


class OperationalError(Exception):
    __module__ = "MySQLdb"


LOST, REFUSED, SLOW = OperationalError(2013, "lost"), OperationalError(1021, "disk full"), OperationalError(3024, "timeout")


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
        properties = {_outage.SPENT: not give_backs.next}
        request = SimpleNamespace(id=task_id, give_backs=give_backs, properties=properties)
        signals.task_prerun.send(sender=SimpleTask(request))
        return request

    def finish(self, request: SimpleNamespace, error: Exception = LOST) -> float | None:
        """Fails a task, and returns its delay, or None if it has used an attempt."""
        if not (down := self.outage.excuse(request, error)):
            self.errors[request.id] = repr(error)
            return None

        self.errors[request.id] = request.give_backs.next_error(down.hint, down.reason)
        return _give_backs.DELAYS[request.give_backs.next - 1]

    def attempt(self, task_id: str, error: Exception = LOST) -> float | None:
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
            self.watch(1.3)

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
            self.watch(1.3)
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
        self.assertEqual(self.errors["a"], repr(LOST))

    def test_task_that_crashes_the_store_in_each_new_worker(self) -> None:
        delays = []
        for _ in range(6):
            self.boot()
            self.probe.side_effect = None
            self.assertEqual(self.pass_over("a"), 0)
            self.probe.side_effect = ConnectionError
            delays.append(self.attempt("a"))
        self.assertEqual(delays, [5, 10, 15, 20, 25, None])

    def test_new_worker_checks_the_named_store(self) -> None:
        self.attempt("a")
        self.boot()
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

        self.store.opened_at, self.store.disconnect = lambda: opened_at, mock.Mock()
        self.assertEqual(self.attempt("b"), 5)
        self.store.disconnect.assert_called_once()


class Checks(Base):
    def test_own_failure_in_an_outage(self) -> None:
        running = self.start("a")
        self.assertIsNone(self.attempt("b", TimeoutError()))
        self.probe.assert_not_called()

        self.assertEqual(self.attempt("c"), 5)
        self.assertIsNone(self.finish(running, OperationalError(1213, "deadlock")))
        self.assertEqual(self.probe.call_count, 1)

    def test_only_the_blamed_kind_is_checked(self) -> None:
        backend = _stores.Redis(None)
        backend._probe, self.store.hint = mock.Mock(side_effect=ConnectionError), "database"
        self.boot_with(backend, self.store)
        self.attempt("a", type("ConnectionError", (Exception,), {"__module__": "redis.exceptions"})())
        self.probe.assert_not_called()
        self.assertIn("waiting for results", self.errors["a"])

        self.attempt("b")
        self.assertIn("waiting for database", self.errors["b"])
        self.probe.side_effect = None
        self.store.ask()
        self.assertIsNone(self.attempt("c"))

    def test_replica(self) -> None:
        self.probe.side_effect = _stores.ReadOnly
        self.assertIsNone(self.attempt("a", SLOW))
        self.assertEqual(self.attempt("b", REFUSED), 5)
        self.assertEqual(self.pass_over("c", acks_late=False), 5)
        self.assertIsNone(self.attempt("a", SLOW))

        self.boot()
        self.probe.side_effect = _stores.ReadOnly
        self.errors["a"] = "waiting for results: refused\ngive-back 1 at 1800001000"
        self.assertEqual([self.pass_over(name) for name in "abab"], [0, 5, 0, 5])
        self.assertEqual(self.probe.call_count, 1)

    def test_lost_connection_that_leads_to_a_standby(self) -> None:
        self.probe.side_effect = _stores.ReadOnly
        self.assertEqual(self.attempt("a"), 5)
        self.assertEqual((self.outage.paused(), self.pass_over("a"), self.pass_over("b", acks_late=False)), (False, 0, 0))

        self.attempt("b", REFUSED)
        self.sit_out()
        self.assertEqual((self.attempt("a"), self.outage.paused()), (10, False))

    def test_primary_that_returns_as_a_standby(self) -> None:
        self.attempt("a")
        self.probe.side_effect = _stores.ReadOnly
        with self.assertLogs("qserver"):
            self.watch(1.3)
        self.assertEqual((self.outage.paused(), self.pass_over("a")), (False, 0))
        self.assertEqual((self.attempt("a", REFUSED), self.pass_over("a")), (10, 10))
        self.recover()
        self.assertEqual(self.pass_over("a"), 0)

    def test_killed_child(self) -> None:
        def hang() -> None:
            self.clock.now += 3
            raise TimeoutError

        request = self.start("a")
        self.assertIsNone(self.outage.excuse_kill(request, ""), "a stopped store holds up no task")
        self.assertEqual(self.outage.down(), [])

        self.probe.side_effect = hang
        self.assertTrue(self.outage.excuse_kill(request, ""))
        self.recover()
        self.assertTrue(self.outage.excuse_kill(request, ""), "its connection has not recovered")
        self.assertIsNone(self.outage.excuse_kill(self.start("b"), ""))

        self.probe.side_effect = ConnectionError
        request, excuses = self.start("c"), []
        _backend._waiting(lambda _: excuses.append(self.outage.excuse_kill(request, "")), True)(self.app.backend)
        self.assertTrue(excuses[0], "Celery repeats a write to a stopped Redis")

    def test_own_connection_is_the_last_one(self) -> None:
        self.store.disconnect = lambda _: self.probe.reset_mock(side_effect=True)
        self.assertIsNone(self.attempt("a"))
        self.assertFalse(self.outage.paused())

    def test_read_only_postgresql(self) -> None:
        for source, always_written, writes, wanted in (
            ("configuration file", False, False, False),
            ("configuration file", False, True, True),
            ("user", False, True, False),
            ("user", True, True, True),
        ):
            with self.subTest(source=source, always_written=always_written, writes=writes):
                self.boot()
                cursor = mock.Mock(**{"fetchall.return_value": [("on", "on", source)]})
                self.store._probe = partial(_stores._probe_sql, "postgresql", cursor, always_written)
                self.assertEqual(self.outage.refuses(self.store, writes), wanted)

    def test_read_only_mysql(self) -> None:
        for value, wanted in ("OFF", None), ("0", None), ("ON", "it is read-only"), ("1", "it is read-only"):
            cursor = mock.Mock(**{"fetchall.return_value": [("innodb_read_only", value), ("read_only", "OFF")]})
            self.store._probe = partial(_stores._probe_sql, "mysql", cursor, True)
            self.assertEqual(self.store.ask(), wanted, value)

    def test_backend_that_forbids_the_probe(self) -> None:
        for error, wanted in (
            (PermissionError(), None),
            (RuntimeError("An error occurred (403) when calling the HeadObject operation: Forbidden"), None),
            (RuntimeError("not authorized on celery to execute command { find: … }"), None),
            (NotImplementedError(), None),
            (AttributeError("_get_task_meta_for"), None),
            (RuntimeError("Authentication failed for the password secret"), "ConnectionError: RuntimeError"),
            (TimeoutError(), "ConnectionError: TimeoutError"),
        ):
            with self.subTest(error):
                backend = type("Other", (BaseBackend,), {"_get_task_meta_for": mock.Mock(side_effect=error)})
                self.assertEqual(_stores.OtherBackend(backend(self.app)).ask(), wanted)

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


class Django(Base):
    """Uses a stand-in for Django, whose server accepts the databases in self.accepted."""

    def setUp(self) -> None:
        super().setUp()
        test, receivers = self, []

        class Connection:
            vendor, in_atomic_block, close = "postgresql", False, mock.Mock()

            def __init__(self, settings: dict[str, object], alias: str) -> None:
                self.settings_dict = settings

            def cursor(self) -> mock.Mock:
                if self.settings_dict["NAME"] not in test.accepted:
                    raise LOST
                for receiver in receivers:
                    receiver(connection=self)
                return mock.Mock(**{"fetchall.return_value": []})

        self.accepted = {"app"}
        self.connection = Connection({"NAME": "app", "OPTIONS": {}}, "default")
        self.enterContext(mock.patch.dict(sys.modules, {
            "django.db": SimpleNamespace(connections={"default": self.connection}),
            "django.db.backends.signals": mock.Mock(**{"connection_created.connect": receivers.append}),
        }))
        self.store = _stores.DefaultDatabase("default")
        self.boot_with(None, self.store)

    def test_dropped_tenant(self) -> None:
        self.connection.settings_dict["NAME"] = "dropped"
        self.assertIsNone(self.attempt("a"))

    def test_early_acks_wait_for_a_primary_but_not_for_a_replica(self) -> None:
        self.app.task(json.dumps, name="early", acks_late=False, shared=False)
        for at_start, wanted in (None, 5), (ConnectionError, 5), (_stores.ReadOnly, 0):
            with self.subTest(at_start):
                self.store = _stores.DefaultDatabase("default")
                self.store._probe = mock.Mock(side_effect=at_start)
                self.boot_with(None, self.store)
                self.watch(0)

                self.clock.now += 3600
                self.store._probe.side_effect = _stores.ReadOnly
                self.assertEqual(self.attempt(str(at_start), REFUSED), 5)
                self.assertEqual(self.pass_over("early", acks_late=False), wanted)

        self.store._probe.side_effect = ConnectionError
        self.attempt("a")
        self.assertEqual(self.pass_over("early", acks_late=False), 5, "the replica is down")

    def test_stale_connection_excuses_one_task(self) -> None:
        self.connection.cursor()
        self.accepted = set()
        self.assertTrue(self.outage.refuses(self.store))
        self.accepted = {"app"}
        self.store.ask()
        self.assertEqual([self.attempt("a"), self.attempt("b")], [5, None])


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
                raise LOST
        return mock.Mock(side_effect=write)

    def test_write_is_repeated_although_the_check_fails(self) -> None:
        began, write = self.clock.now, self.fail_for(7200)
        self.store_result(write)
        self.assertLess(self.clock.now - began, 7200 + 61)
        self.assertLess(write.call_count, 130)
        self.assertEqual(self.outage.down(), [])

    def test_result_that_the_store_rejects(self) -> None:
        write = mock.Mock(side_effect=[OperationalError(1406, "data too long"), None])
        self.assertRaises(OperationalError, self.store_result, write)
        self.probe.assert_not_called()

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
        errors = [type("Timeout", (BaseException,), {"__module__": "gevent.timeout"}), LOST]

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
        self.store_result(mock.Mock(side_effect=[LOST, None]))

        self.probe.side_effect = ConnectionError
        self.store_result(self.fail_for(10))

    def test_result_that_crashes_the_store(self) -> None:
        def crash(_: object) -> None:
            self.probe.side_effect = ConnectionError
            raise LOST

        def restart() -> None:
            self.probe.side_effect = None
            self.store.ask()

        write, request = mock.Mock(side_effect=crash), self.start("a")
        self.clock.on_sleep = restart
        with mock.patch.object(Celery, "current_task", SimpleTask(request)):
            self.assertRaises(OperationalError, self.store_result, write)
        self.assertEqual(write.call_count, 6)
        self.assertIsNone(self.finish(request), "another run would crash it six more times")

    def test_wait_ends_if_other_results_are_stored_for_an_hour(self) -> None:
        began = self.clock.now
        self.enterContext(mock.patch.object(_outage, "_POLL", 20))
        self.clock.on_sleep = lambda: self.store_result(lambda _: None)
        self.assertRaises(OperationalError, self.store_result, self.fail_for(7200))
        self.assertGreater(self.clock.now - began, 3600)
