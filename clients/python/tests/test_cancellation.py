"""Celery tasks that are canceled while a worker has them."""
import subprocess
from contextlib import closing

import qserver.celery
from celery import Celery, Signature, chord, group
from celery.exceptions import TaskRevokedError

from .server import Server
from .support import SERVER, Case

HANDLERS = ["on_failure:TaskRevokedError", "after_return:REVOKED"]
ENDED = ["chord:REVOKED", "errback:TaskRevokedError", "task-revoked", "revoked"]


class Cancellation(Case):
    def start(self, pool: str, slots: int, lease: int, server: Server = SERVER) -> subprocess.Popen[bytes]:
        server.api(f"queues/{self.queue}/settings", "PATCH", {"max_deliveries": 10})
        self.client = self.enterContext(qserver.Client(server.url))
        self.app = Celery(broker=server.url, backend=f"file://{self.dir}", set_as_current=False)
        self.app.conf.task_default_queue = self.queue
        return self.spawn(
            "-m", "celery", "-q", "-A", "cancelable", "worker", "-P", pool, "-c", str(slots), "--without-mingle",
            "-f", self.dir / "output", QSERVER_URL=server.url, TEST_LEASE=str(lease), TEST_QUEUE=self.queue,
        )

    def task(self, name: str, task_id: str, *args: str) -> Signature:
        return self.app.signature(name, args, task_id=task_id)

    def send(self, task_id: str, ending: str = "return", name: str = "act", **options: object) -> None:
        """Sends a member of a chord with an errback, and waits until the worker has it."""
        self.task(name, task_id, ending).apply_async(
            qserver_key=task_id, chord=self.task("follow", "body"), group_id="header",
            link_error=self.app.signature("errback"), **options,
        )
        self.eventually((self.dir / f"{task_id}.received").exists, True)

    def cancel(self, task_id: str) -> None:
        self.assertTrue(self.client.cancel(self.queue, task_id, running=True))

    def finish(self, task_id: str) -> None:
        (self.dir / task_id).touch()

    def events(self, task_id: str) -> list[str]:
        lines = (line.rpartition(" ") for line in self.log.read_text().splitlines())
        return [event for name, _, event in lines if name == task_id]

    def wait_for(self, task_id: str, event: str) -> None:
        self.eventually(lambda: event in self.events(task_id), True)

    def stop(self, worker: subprocess.Popen[bytes], revoked: dict[str, list[str]]) -> None:
        """Checks each task's events once no more can follow."""
        worker.terminate()
        self.assertEqual(worker.wait(120), 0)
        for name, events in revoked.items():
            self.assertEqual(self.events(name), events, f"{name}: {(self.dir / 'output').read_text()}")
            self.assertRaises(TaskRevokedError, self.app.AsyncResult(name).get, timeout=1)
        self.assertEqual((self.events("follow"), self.client.counts(self.queue)), ([], (0, 0, 0, 0)))

    def before_an_extension(self, pool: str) -> None:
        worker = self.start(pool, 1, lease=600)

        # This comes first, because any ack that finds no job makes the worker extend its leases at once.
        self.send("blocker")
        self.wait_for("blocker", "run")
        self.send("early", "retry", "early")
        self.cancel("early")
        self.finish("early")
        self.finish("blocker")
        self.wait_for("early", "revoked")
        want = {"early": ["run", *HANDLERS, *ENDED]}

        retrying_tasks = "in context", "gated"
        for ending in "retry", "retried", "raise", "reject", "replace", "fan out", *retrying_tasks, *["die"] * (pool == "prefork"):
            self.send(ending, *(("retry", ending) if ending in retrying_tasks else (ending,)))
            self.wait_for(ending, "run")
            self.cancel(ending)
            self.finish(ending)
            self.wait_for(ending, "revoked")
            want[ending] = ["run", *HANDLERS * (ending != "die"), *ENDED]

        self.send("last", "raise")
        self.wait_for("last", "run")
        self.send("held")
        self.cancel("last")
        self.cancel("held")
        worker.terminate()
        self.wait_for("worker", "stopping")
        self.finish("last")
        worker.wait(120)
        self.stop(worker, want | {"last": ["run", *HANDLERS, *ENDED], "held": ENDED})

    def test_after_an_extension(self) -> None:
        server = self.enterContext(closing(Server()))
        worker = self.start("prefork", 2, lease=3, server=server)
        body = self.task("follow", "sum").set(chord=self.task("follow", "outer body"), group_id="outer header")
        steps = [
            self.task("follow", "next"),
            chord([self.task("follow", "part").set(chord=body), self.task("follow", "other")], body, app=self.app),
            group(self.task("follow", "leaf"), app=self.app),
        ]
        self.send("retry", "retry")
        self.send("return", chain=steps[::-1], link=self.task("follow", "link"))
        self.wait_for("retry", "run")
        self.wait_for("return", "run")
        self.send("prefetched")
        self.send("eta", headers={"eta": "2999-01-01T00:00:00"})  # the worker waits for one without a time zone

        # The second of these two ends after a later extension than the first, so the worker knows of all by then.
        self.cancel("retry")
        self.cancel("return")
        for name in "prefetched", "eta":
            self.cancel(name)
            self.wait_for(name, "revoked")

        server.process.terminate()
        server.restart()
        for name in "retry", "return":
            self.finish(name)
            self.wait_for(name, "revoked")
        self.send("bystander")
        self.finish("bystander")
        self.wait_for("bystander", "task-succeeded")

        ran = ["run", *HANDLERS, *ENDED]
        later = {name: [] for name in ("next", "part", "other", "leaf")} | {"sum": ["chord:REVOKED"]}
        self.stop(worker, {"retry": ran, "return": ran, "prefetched": ENDED, "eta": ENDED} | later)
        self.assertNotRegex((self.dir / "output").read_text(), "ERROR|lost")

    def test_before_an_extension_with_prefork(self) -> None:
        self.before_an_extension("prefork")

    def test_before_an_extension_with_threads(self) -> None:
        self.before_an_extension("threads")
