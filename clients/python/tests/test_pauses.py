"""The rule for outages, on a fake clock."""
import unittest
from collections.abc import Callable
from functools import partial
from types import SimpleNamespace
from unittest import mock

from celery import Celery, signals
from celery.backends.base import BaseBackend
from qserver.celery import _backend, _outage, _stores


class Clock:
    def __init__(self) -> None:
        self.now = 1000.0
        self.on_sleep: Callable[[], object] = lambda: None

    def monotonic(self) -> float:
        self.now += 1e-6
        return self.now

    def sleep(self, seconds: float) -> None:
        self.now += seconds
        self.on_sleep()


class Base(unittest.TestCase):
    def setUp(self) -> None:
        self.clock = Clock()
        for module in _backend, _outage, _stores:
            self.enterContext(mock.patch.object(module, "time", self.clock))

        self.store = _stores.Store(None)
        self.probe = self.store._probe = mock.Mock(side_effect=ConnectionError("refused"))
        self.app = Celery(set_as_current=False)
        with mock.patch.object(_outage, "store_of_backend", return_value=self.store):
            self.outage = _outage.Outage(self.app, bool)
        self.store.status.used = True

    def start(self, task_id: str) -> SimpleNamespace:
        request = SimpleNamespace(id=task_id, properties={})
        self.outage.label(task_id, request.properties)
        return request

    def finish(self, request: SimpleNamespace, error: Exception = OSError()) -> float | None:
        """Fails a task, and returns its delay, or None if it has used an attempt."""
        excused = self.outage.excuses(request, error)
        delay = self.outage.count_failure(request.id, excused)
        return delay if excused else None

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

    def watch(self, seconds: float, *events: tuple[float, Callable[[], object]]) -> list[tuple[int, str | None]]:
        """Runs the watcher, and each event at its second. Returns the hints, with their seconds."""
        began, due, hints = self.clock.now, [*events, (seconds, self.outage.stop)], []

        def on_sleep() -> None:
            if due and self.clock.now - began >= due[0][0]:
                due.pop(0)[1]()

        self.clock.on_sleep = on_sleep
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


class GiveBacks(Base):
    def test_long_outage_costs_no_attempt(self) -> None:
        for _ in range(100):
            for task_id in "abc":
                self.assertEqual(self.attempt(task_id), 4)
                self.sit_out()

    def test_task_is_passed_over_once_after_each_pause(self) -> None:
        for task_id in "abc":
            self.attempt(task_id)
            self.sit_out()

        for _ in range(6):
            self.assertEqual(list(map(self.outage.pass_over, "abcd")), [4, 4, 4, 0])
            self.assertFalse(self.outage.paused())
            self.assertEqual(self.outage.pass_over("a"), 0, "nothing else was waiting")
            self.assertEqual(self.attempt("a"), 4)
            self.sit_out()

        self.succeed()
        self.assertEqual(self.outage.pass_over("a"), 0)
        self.attempt("b")
        self.assertEqual(list(map(self.outage.pass_over, "ab")), [0, 4])

    def test_ten_minutes_in_which_half_the_tasks_succeed(self) -> None:
        end = self.clock.now + 600
        while self.clock.now < end:
            delay = self.attempt("a")
            self.assertIsNotNone(delay)
            self.clock.now += delay
            self.succeed()

    def test_task_that_fails_among_healthy_ones(self) -> None:
        delays = []
        for _ in range(6):
            delays.append(self.attempt("bad"))
            self.sit_out()
            self.succeed()
        self.assertEqual(delays, [4, 20, 100, 500, 2500, None])
        self.assertIsNone(self.attempt("bad"))
        self.assertEqual(self.attempt("bad"), 2500, "nothing has succeeded since its last failure")

    def test_oldest_task_is_forgotten(self) -> None:
        with mock.patch.object(_outage, "_MAX_TASKS", 2):
            for task_id in "abc":
                self.attempt(task_id)
            self.succeed()
            self.assertEqual([self.attempt("c"), self.attempt("a")], [20, 4])

    def test_task_that_fails_just_after_the_outage(self) -> None:
        self.attempt("a")
        self.sit_out()
        trial = self.start("b")
        self.probe.side_effect = None
        with self.assertLogs("qserver"):
            self.watch(1)
        self.assertEqual(self.finish(trial), 4)
        self.assertIsNone(self.attempt("c"))

    def test_connection_that_is_older_than_the_outage(self) -> None:
        opened_at = self.clock.now
        self.attempt("a")
        self.probe.side_effect = None
        with self.assertLogs("qserver"):
            self.watch(1)

        self.store.note_failure, self.store.disconnect = lambda _: opened_at, mock.Mock()
        self.assertEqual(self.attempt("b"), 4)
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
        self.assertEqual(self.attempt("c", OSError(5, "another kind")), 4)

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

    def test_wait_ends_if_other_results_are_stored_for_an_hour(self) -> None:
        began = self.clock.now
        self.clock.on_sleep = lambda: self.store_result(lambda _: None)
        self.assertRaises(OSError, self.store_result, self.fail_for(7200))
        self.assertGreater(self.clock.now - began, 3600)
