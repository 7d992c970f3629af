import json
import os

import qserver.celery
from celery import Celery
from kombu import Exchange, Queue
from kombu.exceptions import OperationalError

import tasks
from support import Case


class Producer(Case):
    def test_unsupported(self):
        rpc = Celery(broker=os.environ["QSERVER_URL"], backend="rpc://", set_as_current=False)
        for call in lambda: tasks.app.control.revoke("id"), tasks.app.control.ping, lambda: rpc.send_task("task"):
            self.assertRaisesRegex(NotImplementedError, "not supported by qserver", call)

    def test_priority_eta_and_purge(self):
        with qserver.celery.bulk():
            for options in {"priority": 9}, {"priority": 3}, {"countdown": 40 * 86400}:
                tasks.perform.apply_async([""], queue=self.queue, **options)
            self.wait_counts()
        self.wait_counts(ready=2, delayed=1)
        self.assertEqual(json.loads(self.client.reserve(self.queue).body)["properties"]["priority"], 3)
        with tasks.app.connection() as connection:
            self.assertEqual(connection.default_channel.queue_purge(self.queue), 3)

    def test_routing(self):
        tasks.app.amqp.queues.add(Queue(self.queue, Exchange("media", "topic"), "video.*"))
        tasks.perform.apply_async([""], exchange="media", routing_key="video.cut")
        with self.assertRaisesRegex(OperationalError, "no queue"):
            tasks.perform.apply_async([""], exchange="media", routing_key="audio.cut")
        self.wait_counts(ready=1)

    def test_failover_urls(self):
        missing = "qserver://" + str(self.dir / "socket").replace("/", "%2F")
        Celery(broker=f"{missing};{os.environ['QSERVER_URL']}", set_as_current=False).send_task("task", queue=self.queue)
        self.wait_counts(ready=1)


class Pool(Case):
    def start(self):
        pool = os.environ["TEST_POOL"]
        self.slots = 1 if pool == "solo" else 2
        return self.spawn("-m", "celery", "-q", "-A", "tasks", "worker", "-P", pool, "-c", str(self.slots), "-Q", self.queue)

    def send(self, task, *args, **options):
        task.apply_async(args, queue=self.queue, **options)

    def test_outcomes_and_shutdown(self):
        for body in "fail boom", "exit":
            self.send(tasks.perform, body)
        self.send(tasks.perform, "first", link=tasks.perform.si("second").set(queue=self.queue), countdown=0.1)
        self.send(tasks.at_most_once, "fail but already acked")
        self.send(tasks.retried, "again")
        self.send(tasks.ignored)
        self.send(tasks.coroutine)
        self.send(tasks.perform, "", serializer="pickle")
        tasks.app.send_task("missing", queue=self.queue)
        self.client.enqueue(self.queue, b"\xff")
        for body in "{", "[]":
            envelope = {"headers": {"task": "tasks.perform"}, "properties": {"delivery_tag": ""}, "content-type": "application/json"}
            self.client.enqueue(self.queue, json.dumps({**envelope, "body": body}))
        worker = self.start()
        self.assert_dead(
            "RuntimeError: boom", "RuntimeError: try 3", "(WorkerLostError|SystemExit)",
            "TypeError: .*unfinished", "NotRegistered: 'missing'",
            "DecodeError: Expecting", "DecodeError: not a Celery", "InvalidTaskError: ContentDisallowed", "InvalidTaskError: KeyError",
        )
        self.assertEqual([self.runs(body) for body in ("first", "second", "again")], [1, 1, 3])

        blocked = f"wait {self.dir}/done"
        with qserver.celery.bulk():
            for _ in range(12):
                self.send(tasks.perform, blocked)
        self.eventually(lambda: self.runs(blocked), self.slots)
        worker.terminate()
        self.eventually(lambda: (self.dir / "log.stopping").exists(), True)
        (self.dir / "done").touch()
        self.assertEqual(worker.wait(120), 0)
        self.wait_counts(ready=12 - self.slots, dead=9)
        self.assertEqual(self.runs(blocked), self.slots)

    def test_shutdown_amid_short_tasks_repeats_none(self):
        self.send(tasks.perform, "short")
        job = self.client.reserve(self.queue)
        self.client.ack(job)
        self.client.enqueue_many([qserver.Message(self.queue, job.body)] * 2000)
        worker = self.start()
        self.eventually(lambda: self.runs() > 100, True)
        worker.terminate()
        self.assertEqual(worker.wait(120), 0)
        self.assertEqual(self.client.counts(self.queue), (2000 - self.runs(), 0, 0, 0))
