"""The time limit of a store's probe, while the tasks of a thread pool or a gevent pool compute."""
import importlib.util
import subprocess
import sys
import threading
import time
import unittest
from collections.abc import Callable
from unittest import mock

from qserver.celery import _stores


def ask(probe: Callable[[], object]) -> str | None:
    store = _stores.Store(None)
    with mock.patch.object(store, "_probe", probe), mock.patch.object(_stores, "_TIMEOUT", 0.25):
        return store.ask()


def converse(steps: int, pause: float = 0.001) -> None:
    """Each step lets the tasks run, as a driver does for each request."""
    if steps:
        time.sleep(pause)
        converse(steps - 1, pause)


class Progress(unittest.TestCase):
    def test_slow_steps_while_the_asking_thread_is_on_time(self) -> None:
        self.assertIsNone(ask(lambda: converse(30, pause=0.05)))


class Threads(unittest.TestCase):
    def setUp(self) -> None:
        self.addCleanup(sys.setswitchinterval, sys.getswitchinterval())
        sys.setswitchinterval(0.05)  # one thread stands for ten
        self.ended = threading.Event()
        self.addCleanup(self.ended.set)
        threading.Thread(target=self.compute).start()

    def compute(self) -> None:
        while not self.ended.is_set():
            pass

    def test_store_that_answers(self) -> None:
        self.assertIsNone(ask(lambda: converse(30)))

    def test_store_that_hangs(self) -> None:
        self.assertEqual(ask(self.ended.wait), "it does not answer")

    def test_driver_that_polls_without_end(self) -> None:
        def poll() -> None:
            while not self.ended.is_set():
                converse(2)

        self.assertEqual(ask(poll), "it does not answer")


@unittest.skipUnless(importlib.util.find_spec("gevent"), "gevent is not installed")
class Gevent(unittest.TestCase):
    def test_task_that_blocks_the_hub(self) -> None:
        program = """if True:
            import gevent.monkey
            block = gevent.monkey.get_original("time", "sleep")
            gevent.monkey.patch_all()
            from tests.test_probes import ask, converse

            gevent.spawn_later(0.005, block, 0.6)
            print(ask(lambda: converse(20)), ask(lambda: gevent.sleep(600)))
        """
        output = subprocess.check_output([sys.executable, "-B", "-c", program], text=True, timeout=120)
        self.assertEqual(output, "None it does not answer\n")
