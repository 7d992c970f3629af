"""Celery's remote control. Each test has a prefix of its own, so it sees only its own workers."""
import os
import signal
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from http import HTTPMethod

import qserver.celery
from celery import Celery

from .support import SERVER, Case

PATIENT = 100  # a call returns as soon as every worker has replied


class Base(Case):
    def setUp(self):
        super().setUp()
        self.prefix = self.queue + "."
        self.url = f"{os.environ['QSERVER_URL']}?prefix={self.prefix}"
        self.queue = self.prefix + "celery"
        self.api("settings", "PATCH", {"max_deliveries": 1})
        self.app = self.enterContext(Celery(broker=self.url, set_as_current=False))
        self.control = self.app.control

    def start(self, name="w@test", **variables):
        self.slots = 1 if self.pool == "solo" else 2
        args = "-m", "celery", "-q", "-A", "tasks", "worker", "-P", self.pool, "-c", str(self.slots), "-n", name
        return self.spawn(*args, QSERVER_URL=self.url, **variables)

    def ping(self, **options):
        return sorted(name for reply in self.control.ping(**{"timeout": PATIENT, **options}) for name in reply)

    def await_workers(self, *names):
        self.eventually(lambda: self.left().get("celery.pidbox"), 2 * len(names))  # a slot and a name for each
        self.assertEqual(self.ping(), sorted(names))

    def send(self, body, stamp=None, **options):
        signature = self.app.signature("tasks.perform", [body], **options)
        return (signature.stamp(batch=stamp) if stamp else signature).delay().id

    def queues(self):
        names = (queue["name"] for queue in SERVER.api("queues?limit=1000")["queues"])
        return [name.removeprefix(self.prefix) for name in names if name.startswith(self.prefix + "celery.pidbox")]

    def left(self):
        """Returns the numbers of messages in the control queues. The server removes those that are empty."""
        return {name: total for name in self.queues() if (total := sum(self.client.counts(self.prefix + name)))}

    def make_due(self, queue):
        SERVER.api(f"queues/{self.prefix}{queue}/actions", "POST", {"do": "redrive", "state": "delayed"})
        self.eventually(lambda: self.client.counts(self.prefix + queue).delayed, 0)


class Pool:
    def test_busy_worker(self):
        blocked = f"wait {self.dir}/done"
        running = [self.send(blocked) for _ in range(1 if self.pool == "solo" else 2)]
        prefetched = self.send("revoked")
        with qserver.celery.bulk():
            for _ in range(50):
                self.send("backlog")
        worker = self.start()
        self.eventually(self.runs, self.slots)
        self.eventually(lambda: self.client.counts(self.queue).reserved, 4 * self.slots)
        self.control.revoke(prefetched)
        self.assertEqual(self.ping(destination=["w@test"]), ["w@test"])  # behind the revocation in the worker's mailbox
        inspect = self.control.inspect(timeout=PATIENT)
        if self.pool != "solo":
            self.eventually(lambda: sorted(task["id"] for task in inspect.active()["w@test"]), sorted(running))
        if self.pool in ("prefork", "gevent"):
            self.control.revoke(running, terminate=True)
        else:
            (self.dir / "done").touch()
        self.wait_counts()
        self.assertEqual([self.runs(body) for body in (blocked, "revoked", "backlog")], [self.slots, 0, 50])
        self.control.shutdown()
        self.assertEqual(worker.wait(120), 0)
        self.assertEqual(list(self.left()), ["celery.pidbox.revoked"])


class Prefork(Pool, Base):
    pool = "prefork"


class Solo(Pool, Base):
    pool = "solo"

    def test_queues_change_in_the_order_of_the_commands(self):
        self.send(f"wait {self.dir}/done")
        self.start()
        self.eventually(self.runs, 1)

        for number in range(12):  # the task blocks the event loop, so the commands pile up
            self.control.add_consumer(f"unused{number}")
            self.control.cancel_consumer(f"unused{number}")
        self.control.add_consumer("extra")
        self.assertEqual(self.ping(), ["w@test"])

        self.send("extra", queue="extra")
        (self.dir / "done").touch()
        self.eventually(self.runs, 2)
        queues = self.control.inspect(timeout=PATIENT).active_queues()["w@test"]
        self.assertEqual([queue["name"] for queue in queues], ["celery", "extra"])


class Threads(Pool, Base):
    pool = "threads"


class Gevent(Pool, Base):
    pool = "gevent"


class Control(Base):
    pool = "threads"

    def test_destinations_and_commands(self):
        workers = [self.start(name) for name in ("a@test", "b@test", "b@test")]
        self.await_workers("a@test", "b@test", "b@test")
        self.assertEqual(self.ping(destination=["b@test"], limit=3), ["b@test", "b@test"])
        self.assertEqual(self.ping(destination=["b@test"]), ["b@test"])  # kombu's default limit, so a killed namesake delays nothing
        self.assertEqual(self.ping(destination=["a@test", "gone@test"]), ["a@test"])
        self.assertEqual(self.ping(pattern="a@*", matcher="glob", limit=1), ["a@test"])
        self.assertEqual(len(self.ping(limit=1)), 1)
        with Celery(broker=self.url + "other.", set_as_current=False) as other:
            self.assertEqual(other.control.ping(timeout=0.01), [])
        with ThreadPoolExecutor(4) as threads:
            self.assertEqual(set(threads.map(lambda _: len(self.ping()), range(20))), {3})
        self.assertLessEqual(len(self.queues()), 1 + 3 + 4)

        options = {"destination": ["a@test"], "reply": True, "timeout": PATIENT}
        self.assertEqual(self.control.add_consumer("extra", **options), [{"a@test": {"ok": "add consumer extra"}}])
        self.send("extra", queue="extra")
        self.eventually(self.runs, 1)
        self.assertIn("KeyError", self.control.broadcast("missing", **options)[0]["a@test"]["error"])
        self.client.enqueue(self.prefix + "celery.pidbox.worker.0", "not a command", key="k")
        self.control.revoke("id", **options)
        self.assertEqual(self.control.inspect(["a@test"], PATIENT).revoked(), {"a@test": ["id"]})
        self.assertGreater(self.control.inspect(["a@test"], PATIENT).clock()["a@test"]["clock"], 0)
        status = subprocess.run(
            [sys.executable, "-m", "celery", "-A", "tasks", "-b", self.url, "status", "-t", str(PATIENT)], capture_output=True, text=True)
        self.assertEqual((status.returncode, status.stdout.count("OK")), (0, 3), status.stderr)
        for worker in workers:
            worker.terminate()
        self.assertEqual([worker.wait(120) for worker in workers], [0, 0, 0])
        self.assertEqual(self.left(), {})

    def test_stats_hide_the_password(self):
        url = self.url.replace("://", "://ann:s3cret@")
        self.url = f"{url};{url}"
        self.start()
        self.await_workers("w@test")
        inspect = self.control.inspect(timeout=PATIENT)
        self.assertIn("ann:**@", inspect.stats()["w@test"]["broker"]["hostname"])
        self.assertNotIn("s3cret", str([inspect.stats(), inspect.conf(), inspect.report()]))

    def test_unusable_queue_stops_no_worker(self):
        self.start()
        self.await_workers("w@test")
        for queue, options, error in (
            ("a b", {}, "invalid queue name"),
            ("all", {"exchange_type": "fanout"}, "not supported by qserver"),
            ("temporary", {"options": {"auto_delete": True}}, "not supported by qserver"),
        ):
            [reply] = self.control.add_consumer(queue, reply=True, timeout=PATIENT, **options)
            self.assertIn(error, reply["w@test"].get("error", ""))
        self.assertEqual([queue["name"] for queue in self.control.inspect(timeout=PATIENT).active_queues()["w@test"]], ["celery"])

    def test_settings_for_tasks_do_not_affect_control(self):
        for _ in range(2):
            self.send(f"wait {self.dir}/done")
        prefetched = self.send("revoked")
        self.start()
        self.eventually(self.runs, 2)
        self.wait_counts(reserved=3)
        SERVER.api(f"patterns/{self.prefix}*/settings", "PATCH", {"max_items": 1, "max_bytes": 1, "delay": "1h", "rate": 0.01})
        SERVER.api(f"patterns/{self.prefix}*/pause", "POST", {"what": "both"})
        self.assertEqual(len(self.control.revoke(prefetched, reply=True, timeout=PATIENT)), 1)
        (self.dir / "done").touch()
        self.wait_counts()
        self.assertEqual(self.runs("revoked"), 0)

    def test_revocation_while_control_is_paused(self):
        for _ in range(2):
            self.app.send_task("tasks.awaits_a_revocation")
        prefetched = self.send("revoked")
        self.start()
        self.eventually(self.runs, 2)
        inspect = self.control.inspect(timeout=PATIENT)
        self.eventually(lambda: [task["id"] for task in inspect.reserved()["w@test"]], [prefetched])
        SERVER.api(f"patterns/{self.prefix}celery.pidbox*/pause", "POST", {"what": "reserve"})
        self.control.revoke(prefetched)
        self.wait_counts()
        self.assertEqual(self.runs("revoked"), 0)

    def test_election_is_refused(self):
        self.assertRaisesRegex(NotImplementedError, "not supported by qserver", self.control.election, "id", "task")

    def test_revocation_while_a_worker_counts_as_dead(self):
        for _ in range(2):
            self.send(f"wait {self.dir}/done")
        prefetched = self.send("revoked")
        self.start()
        self.eventually(self.runs, 2)
        inspect = self.control.inspect(timeout=PATIENT)
        self.eventually(lambda: [task["id"] for task in inspect.reserved()["w@test"]], [prefetched])
        directory = self.prefix + "celery.pidbox"
        self.client.cancel(directory, "worker.0")
        self.control.revoke(prefetched)
        self.client.enqueue(directory, "worker.1", key="worker.1")  # an entry that is due makes the worker check its own
        self.eventually(lambda: self.client.counts(directory), (0, 0, 2, 0))
        self.assertEqual(inspect.revoked(), {"w@test": [prefetched]})
        (self.dir / "done").touch()
        self.wait_counts()
        self.assertEqual(self.runs("revoked"), 0)

    def test_dead_and_late_participants(self):
        worker = self.start()
        self.await_workers("w@test")
        worker.send_signal(signal.SIGSTOP)
        os.waitpid(worker.pid, os.WUNTRACED)
        self.assertEqual(self.ping(timeout=0.01), [])
        worker.send_signal(signal.SIGCONT)
        self.assertEqual(self.ping(), ["w@test"])
        self.eventually(self.left, {"celery.pidbox": 2})  # the late reply is gone

        worker.send_signal(signal.SIGSTOP)
        os.waitpid(worker.pid, os.WUNTRACED)
        caller = self.spawn("-m", "celery", "-A", "tasks", "-b", self.url, "status", "-t", str(PATIENT))
        self.eventually(lambda: self.left().get("celery.pidbox.worker.0"), 1)
        caller.kill()
        caller.wait()
        worker.send_signal(signal.SIGCONT)
        self.eventually(self.left, {"celery.pidbox": 3, "celery.pidbox.reply.0": 1})
        worker.kill()
        worker.wait()
        self.control.shutdown()
        self.eventually(lambda: self.client.counts(self.prefix + "celery.pidbox.worker.0").ready, 1)
        self.make_due("celery.pidbox")
        self.start("next@test")
        self.eventually(self.left, {"celery.pidbox": 2})
        self.assertEqual(self.ping(), ["next@test"])

    def test_slot_is_reused_without_its_commands(self):
        key = "worker.0"
        self.client.enqueue(self.prefix + "celery.pidbox", key, key=key, delay=3600)
        self.control.shutdown()
        self.client.cancel(self.prefix + "celery.pidbox", key)
        worker = self.start()
        self.await_workers("w@test")
        self.send("still working")
        self.eventually(self.runs, 1)
        self.assertIsNone(worker.poll())

    def test_worker_beyond_empty_pages(self):
        directory, keys = self.prefix + "celery.pidbox", [f"worker.{number}" for number in range(260)]
        self.client.enqueue_many(qserver.GroupedMessage(directory, key, 3600, key=key) for key in keys)
        self.start()
        self.send("started")
        self.eventually(self.runs, 1)
        for key in keys:
            self.client.cancel(directory, key)
        self.assertEqual(self.ping(), ["w@test"])

    def test_revocation_without_a_worker(self):
        ready, delayed = self.send("revoked"), self.send("revoked", countdown=86400)
        self.send("revoked", stamp=["x", "a/b, c"])
        self.send("kept", stamp="x")
        self.send("revoked", stamp=7)
        self.send("revoked", stamp=HTTPMethod.GET)  # an enum, which arrives as a string
        self.control.revoke([ready, delayed, "reused", *map(str, range(600))])
        self.control.revoke_by_stamped_headers({"batch": ["a/b, c", 7, HTTPMethod.GET]})
        self.control.revoke(self.send("kept"), destination=["gone@test"])
        time.sleep(0.002)  # the server's clock counts milliseconds
        self.send("kept", task_id="reused")
        self.control.revoke("later")
        self.send("kept", task_id="\ud800", ignore_result=True)
        self.make_due("celery")
        self.start(CELERY_WORKER_REVOKE_EXPIRES="0")
        self.wait_counts()
        self.assertEqual((self.runs("kept"), self.runs("revoked")), (4, 0))
