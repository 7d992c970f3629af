"""The worker in a thread of another program."""
import sys
import unittest

import qserver

from .support import SERVER, Case

DAEMON_THREAD = """
import multiprocessing, os, sys, threading, time, qserver

def blocking(job):
    open(os.environ["TEST_LOG"], "w").write("started")
    time.sleep(600)

async def coroutine(job):
    blocking(job)

def main():
    for handler, timeout in (blocking, 600), (coroutine, None):
        open(os.environ["TEST_LOG"], "w").close()
        threading.Thread(target=qserver.Worker(handler, sys.argv[1], timeout=timeout).run, daemon=True).start()
        while not os.path.getsize(os.environ["TEST_LOG"]):
            time.sleep(0.02)

if __name__ == "__main__":
    process = multiprocessing.get_context("spawn").Process(target=main, daemon=True)
    process.start()
    process.join()
"""

AFTER_MAIN_THREAD = """
import sys, threading, qserver

def run():
    threading.main_thread().join()
    worker.run()

worker = qserver.Worker(lambda job: worker.stop(), sys.argv[1])
threading.Thread(target=run).start()
"""

GEVENT = """
from gevent import monkey; monkey.patch_all()
import asyncio, sys, time, qserver

def done(job):
    finished.append(job.id)
    if len(finished) == 30:
        worker.stop()
    return True

async def coroutine(job):
    await asyncio.sleep(0.005)
    return done(job)

def plain(job):
    time.sleep(0.005)
    return done(job)

finished = []
handler = {"plain": plain, "async": coroutine, "wrapped": lambda job: coroutine(job)}[sys.argv[2]]
worker = qserver.Worker(handler, sys.argv[1], concurrency=10, timeout=float(sys.argv[3]) or None)
worker.run()
"""

GEVENT_THREADS = """
from gevent import monkey; monkey.patch_all()
import asyncio, sys, threading, time, qserver
from concurrent.futures import ThreadPoolExecutor

def thread(job):
    started = threading.Thread(target=time.sleep, args=(0.05,))
    started.start()
    return started

def future(job):
    return pool.submit(time.sleep, 0.05)

async def executor(job):
    await asyncio.get_running_loop().run_in_executor(pool, time.sleep, 0.05)

def handler(job):
    worker.stop()
    return globals()[job.body.decode()](job)

worker = qserver.Worker(handler, sys.argv[1])
with ThreadPoolExecutor() as pool:  # with an open pool, gevent keeps any program from exiting
    worker.run()
"""

GEVENT_ASYNCIO = """
from gevent import monkey; monkey.patch_all()
import asyncio, sys, qserver

async def handler(job):
    worker.stop()

async def main():
    async with qserver.AsyncClient(sys.argv[2] + "?timeout=600") as client:
        await client.enqueue(sys.argv[1], "")
        assert (await client.counts(sys.argv[1])).ready == 1
    await worker.run_async()

worker = qserver.Worker(handler, sys.argv[1])
asyncio.run(main(), debug=True)
"""

STARTED = """
import asyncio, sys, threading, qserver

def handler(job):
    from concurrent.futures import ThreadPoolExecutor

    running.set()
    stopped.wait()
    with ThreadPoolExecutor() as pool:
        pool.submit(print).result()
    asyncio.run(qserver.AsyncClient().enqueue(job.queue, "next", delay=600))

class Worker(qserver.Worker):
    def stop(self):
        super().stop()
        stopped.set()

running, stopped = threading.Event(), threading.Event()
Worker(handler, sys.argv[1]).start()
running.wait()
"""

FORKING = """
import multiprocessing, sys, qserver

def handler(job):
    worker.stop()
    child = multiprocessing.get_context("fork").Process(target=print)
    child.start()
    child.join()
    assert child.exitcode == 0

worker = qserver.Worker(handler, sys.argv[1])
worker.start().join()
"""


class Hosts(Case):
    def test_gevent(self):
        for handler in "plain", "async", "wrapped":
            with self.subTest(handler):
                self.client.enqueue_many([qserver.Message(self.queue, "")] * 30)
                worker = self.spawn("-c", GEVENT, self.queue, handler, "0")
                self.eventually(lambda: self.client.counts(self.queue)[:3], (0, 0, 0))
                self.assertEqual(self.client.counts(self.queue).dead, 0)
                self.assertEqual(worker.wait(60), 0)

    def test_gevent_job_waits_for_a_thread(self):
        for work in "thread", "future", "executor":
            with self.subTest(work):
                self.client.enqueue(self.queue, work)
                self.assertEqual(self.spawn("-c", GEVENT_THREADS, self.queue).wait(60), 0)
                self.assertEqual(self.client.counts(self.queue), (0, 0, 0, 0))

    def test_gevent_with_the_event_loop_of_the_program(self):
        self.assertEqual(self.spawn("-c", GEVENT_ASYNCIO, self.queue, SERVER.url).wait(60), 0)
        self.assertEqual(self.client.counts(self.queue), (0, 0, 0, 0))

    def test_gevent_refuses_to_fork(self):
        self.client.enqueue(self.queue, "")
        self.assertEqual(self.spawn("-c", GEVENT, self.queue, "plain", "600").wait(60), 1)
        self.assertEqual(self.client.counts(self.queue), (1, 0, 0, 0))

    @unittest.skipIf(sys.version_info[:2] == (3, 12), "early releases start no thread after the main thread has ended")
    def test_exit_lets_a_job_use_thread_pools(self):
        self.client.enqueue(self.queue, "")
        self.assertEqual(self.spawn("-c", STARTED, self.queue).wait(60), 0)
        self.assertEqual(self.client.counts(self.queue), (0, 0, 1, 0))

    @unittest.skipIf(sys.version_info[:2] == (3, 12), "early releases start no thread after the main thread has ended")
    def test_thread_outlasts_the_main_thread(self):
        self.client.enqueue(self.queue, "")
        self.spawn("-c", AFTER_MAIN_THREAD, self.queue).wait(60)
        self.assertEqual(self.client.counts(self.queue), (0, 0, 0, 0))

    def test_forked_child_does_not_wait_for_the_worker(self):
        self.client.enqueue(self.queue, "")
        self.assertEqual(self.spawn("-c", FORKING, self.queue).wait(60), 0)
        self.assertEqual(self.client.counts(self.queue), (0, 0, 0, 0))

    def test_daemon_thread_does_not_keep_its_process_alive(self):
        (self.dir / "host.py").write_text(DAEMON_THREAD)
        for _ in range(2):
            self.client.enqueue(self.queue, "")
        self.assertEqual(self.spawn(self.dir / "host.py", self.queue).wait(60), 0)
        self.assert_dead("WorkerLost", "WorkerLost")
