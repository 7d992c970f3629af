"""How the server records a job's outcome."""
import qserver

from .support import WORKER, Case


class Outcomes(Case):
    def test_failures_and_delays_go_to_the_back(self):
        client = self.client
        self.api("settings", "PATCH", {"max_deliveries": 5})
        client.enqueue_many(qserver.Message(self.queue, body) for body in ("failed", "put off", "unstarted", "backlog"))
        failed, put_off, unstarted = (client.reserve(self.queue) for _ in range(3))
        client.fail(failed, "busy", backoff=0.001)
        client.requeue(put_off, delay=0.001)
        client.requeue(unstarted)
        self.wait_counts(ready=4)
        self.assertEqual([client.reserve(self.queue).body for _ in range(4)], [b"unstarted", b"backlog", b"failed", b"put off"])

    def test_ack_failed_records_the_failure(self):
        self.client.enqueue(self.queue, "")
        self.client.ack_failed(self.client.reserve(self.queue), OSError("no route"))
        self.assertEqual([failure["last_error"] for failure in self.api("failures")["failures"]], ["OSError: no route"])

    def test_only_the_job_that_kills_a_concurrent_worker_dies(self):
        blocked = f"wait {self.dir}/done"
        self.client.enqueue_many(qserver.Message(self.queue, body) for body in (blocked, blocked, blocked, "kill"))

        def crash():
            worker = self.spawn(*WORKER, "--concurrency=4", "handler:kills", self.queue)
            self.eventually(lambda: worker.poll() is not None or self.client.counts(self.queue)[:2] == (0, 0), True)
            return worker.poll() is not None

        self.assertTrue(crash())
        (self.dir / "done").touch()
        while crash():
            pass
        self.assertEqual([message["size"] for message in self.api("messages?state=dead")["messages"]], [len("kill")])
