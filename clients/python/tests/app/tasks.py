"""A Celery application."""
import json
import os
import signal
import sys
import threading
import time
from functools import partial
from unittest import mock

import qserver.celery  # noqa: F401
from celery import Celery, Task, signals
from celery.backends.base import BaseBackend
from celery.exceptions import Ignore, Reject, WorkerShutdown
from celery.worker import state
from celery.worker.consumer import Consumer
from celery.worker.request import Request

import handler

app = Celery("tasks", broker=os.environ["QSERVER_URL"])
app.conf.broker_transport_options = json.loads(os.environ.get("TEST_OPTIONS", "{}"))
app.conf.worker_disable_prefetch = "TEST_DISABLE_PREFETCH" in os.environ


if "TEST_ACK_LIKE_5_7" in os.environ and not hasattr(Consumer, "call_soon_ack"):
    def create_task_handler(consumer, original=Consumer.create_task_handler):
        with mock.patch.object(consumer, "call_soon", consumer.call_soon_ack):
            return original(consumer)

    Consumer.call_soon_ack, Consumer.create_task_handler = Consumer.call_soon, create_task_handler


@app.task
def perform(body):
    handler.perform(body.encode())


@app.task(rate_limit="1/s")
def limited(body):
    handler.perform(body.encode())


@app.task(acks_late=False)
def at_most_once(body):
    handler.perform(body.encode())


@app.task(bind=True, autoretry_for=[RuntimeError], max_retries=2, default_retry_delay=0.01)
def retried(self, body):
    handler.perform(body.encode())
    raise RuntimeError(f"try {self.request.retries + 1}")


@app.task(bind=True)
def superseded(self, queue):
    """Sends a newer task with its own key, and then retries at once."""
    perform.apply_async(["newer"], queue=queue, countdown=3600, qserver_key="replaced")
    if self.request.retries:
        raise RuntimeError("the older version has run again")
    raise self.retry(countdown=0)


@app.task(bind=True)
def postponed(self, options=None):
    """Retries with a key and a group, as task_routes would, and without its headers."""
    routed = {"qserver_key": "routed", "qserver_group": "routed"} if self.request.headers else {}
    raise self.retry(countdown=3600, priority=7, headers={}, **routed, **options or {})


@app.task(bind=True)
def overflows(self, queue):
    with qserver.celery.bulk():
        for _ in range(2):
            perform.apply_async([""], queue=queue)
        raise self.retry(countdown=3600)


class SlowToReport(Task):
    def on_retry(self, *_):
        time.sleep(1.2)  # over a third of the lease


@app.task(bind=True, base=SlowToReport)
def slow_to_report(self):
    if not self.request.retries:
        raise self.retry(countdown=0)


class InTurn(Task):
    def before_start(self, task_id, args, kwargs):
        if args[0] == "before start" and args[1]:
            self.run(*args)


@app.task(bind=True, name="in turn", base=InTurn, autoretry_for=[RuntimeError], default_retry_delay=0.05)
def in_turn(self, way, left):
    """Retries in one of several ways until no retry is left, and lingers so that its retry could overlap with it."""
    left -= self.request.retries if way == "automatic" else 0
    handler.log(f"{way} {left} starts")
    retry = partial(self.retry, [way, left - 1], exc=RuntimeError(way), countdown=0)
    try:
        match way if left else None:
            case "raised" | "before start" | "protocol 1":
                retry()
            case "automatic":
                raise RuntimeError(way)
            case "unthrown":
                retry(throw=False)
            case "failing":
                retry(throw=False)
                raise KeyError("later")
            case "in bulk":
                with qserver.celery.bulk():
                    retry()
    finally:
        time.sleep(0.03)
        handler.log(f"{way} {left} ends")


@app.task(bind=True)
def lingers(self, body):
    """Its first run meets the hard time limit after it has raised a retry."""
    handler.perform(body.encode())
    if not self.request.retries:
        try:
            raise self.retry(["second"], countdown=0, time_limit=600)
        finally:
            expire_time_limit()


def expire_time_limit():
    if os.environ["TEST_POOL"] == "gevent":
        raise sys.modules["gevent"].Timeout
    os.kill(os.getppid(), signal.SIGUSR2)
    time.sleep(3600)


@signals.worker_ready.connect
def expire_time_limits_on_a_signal(sender, **_):
    def expire():
        for result in list(sender.pool._pool._cache.values()):
            if result._accepted:
                sender.pool._pool.on_hard_timeout(result)
            else:
                sender.timer.call_after(0.02, expire)

    signal.signal(signal.SIGUSR2, lambda *_: sender.connection.transport.call_soon(expire))


class LosingRequest(Request):
    """Handles a lost child as Celery 5.7 does."""

    def on_failure(self, exc_info, *args, **kwargs):
        if self._success_was_stored() or self._retry_worker_lost(exc_info.exception, exc_info):
            self.acknowledge()

    def _success_was_stored(self):
        return self.task.backend.get_state(self.id) == "SUCCESS"

    def _retry_worker_lost(self, *_):
        self.task.signature_from_request(self._context, countdown=3600, retries=1).apply_async()
        self.acknowledge()
        return True


class Stored(BaseBackend):
    """A task's ID is its state."""

    def _get_task_meta_for(self, task_id):
        return {"status": task_id, "result": None}

    def _store_result(self, *_, **__):
        pass


@app.task(
    Request=Request if hasattr(Request, "_retry_worker_lost") else LosingRequest, backend=Stored(app),
    retry_on_worker_lost=True, default_retry_delay=3600, shared=False,
)
def loses_its_child():
    os._exit(1)


def retry_after_a_wait(self, name, wait, options):
    """It raises nothing, so the worker sees a success."""
    handler.perform(f"{name} {self.request.retries}".encode())
    if not self.request.retries:
        handler.perform(wait.encode())
        self.retry(countdown=0, throw=False, **options)
        handler.perform(f"{name} retried".encode())


class AckingRequest(Request):
    def on_accepted(self, *args, **kwargs):
        super().on_accepted(*args, **kwargs)
        self.acknowledge()


retries_late = app.task(bind=True, name="late")(retry_after_a_wait)
retries_early = app.task(bind=True, name="early", acks_late=False, shared=False)(retry_after_a_wait)
retries_acked = app.task(bind=True, name="acked", Request=AckingRequest)(retry_after_a_wait)


class LoggedRequest(Request):
    """Logs a start once the main process knows of it. Until then, a cold shutdown would wait for the task."""

    def on_accepted(self, *args, **kwargs):
        super().on_accepted(*args, **kwargs)
        handler.log("start accepted")


@app.task(acks_on_failure_or_timeout=False, Request=LoggedRequest)
def hangs():
    time.sleep(3600)


class YieldingRequest(LoggedRequest):
    def send_event(self, *args, **kwargs):
        time.sleep(0.01)  # as a worker with -E does


@app.task(Request=YieldingRequest)
def quits():
    signal.raise_signal(signal.SIGQUIT)
    time.sleep(3600)


class InterruptedRequest(LoggedRequest):
    def on_accepted(self, *args, **kwargs):
        signal.raise_signal(signal.SIGQUIT)
        super().on_accepted(*args, **kwargs)


@app.task(Request=InterruptedRequest)
def quits_while_starting():
    time.sleep(3600)


@app.task
def quits_in_a_thread():
    """The interrupted thread holds a lock that this task needs in order to end."""
    lock = threading.Lock()

    def interrupt():
        with lock:
            signal.raise_signal(signal.SIGQUIT)

    try:
        threading.Thread(target=interrupt, daemon=True).start()
        time.sleep(3600)
    finally:
        with lock:
            handler.log("start of the cleanup")


@app.task(Request=LoggedRequest)
def quits_without_yielding():
    signal.raise_signal(signal.SIGQUIT)
    while True:
        pass


@app.task
def terminates():
    """Runs a slow shutdown receiver in this task's greenlet, for longer than the consumer waits for a message."""
    signals.worker_shutting_down.connect(lambda **_: time.sleep(3), weak=False)
    handler.log("start terminates")
    signal.raise_signal(signal.SIGTERM)


@app.task(bind=True)
def continued_in_bulk(self):
    with qserver.celery.bulk():
        if not self.request.retries:
            raise self.retry(countdown=0)
        raise self.replace(perform.si("replacement").set(queue=self.request.delivery_info["routing_key"]))


@app.task
def ignored():
    raise Ignore


@app.task(bind=True)
def stores_its_failure(self):
    self.update_state(state="FAILURE", meta=LookupError("stored"))
    raise Ignore


@app.task(throws=(KeyError,))
def expected(body):
    handler.perform(body.encode())
    raise KeyError(body)


@app.task(bind=True, throws=(KeyError,))
def retried_once(self, cause):
    handler.perform(b"retried")
    if self.request.retries:
        return
    if cause == "context":
        try:
            raise OSError("no route")
        except OSError:
            raise self.retry(countdown=0)
    raise self.retry(countdown=0, exc={"exc": ValueError("busy"), "expected": KeyError("key"), "none": None}[cause])


@app.task
def kills():
    handler.log("start kills")
    os.kill(os.getpid(), signal.SIGKILL)
    time.sleep(3600)


@app.task
def fatal(cause):
    handler.perform(cause.encode())
    raise {"memory": MemoryError, "shutdown": WorkerShutdown, "interrupt": KeyboardInterrupt, "login": qserver.AuthenticationFailed}[cause]


@app.task
def awaits_a_revocation():
    handler.perform(b"waiting")
    while not state.revoked:
        time.sleep(0.05)


@app.task
def rejects():
    raise Reject("locked", requeue=True)


@app.task
def errback(request, error, traceback):
    handler.log(f"errback {request.task} {type(error).__name__}")


def in_pairs(task, app, consumer):
    """A Strategy that calls the pool itself and ignores its errors, as celery-batches does."""
    waiting = []

    def handle(message, body, ack, reject, callbacks, **_):
        waiting.append((message.payload[0][0], ack))
        if len(waiting) == 2:
            bodies, acks = zip(*waiting)
            waiting.clear()
            consumer.pool.apply_async(perform_all, (bodies,), callback=lambda _: [ack(task, ()) for ack in acks])

    return handle


def perform_all(bodies):
    for body in bodies:
        if body == "kill":
            os.kill(os.getpid(), signal.SIGKILL)
        handler.perform(body.encode())


@app.task(Strategy="tasks:in_pairs")
def paired(body):
    raise NotImplementedError


class Batches(Task):
    """Stands in for celery-batches, with batches of one."""

    __module__ = "celery_batches"

    def Strategy(self, task, app, consumer):
        self._pool = consumer.pool
        return lambda message, body, ack, *_: self.flush([Request(message, ack, app=app, task=task)])

    def flush(self, requests):
        self._pool.apply_async(perform_all, (requests[0].args,), callback=lambda _: requests[0].acknowledge())


@app.task(base=Batches)
def batched(body):
    raise NotImplementedError


@app.task
async def coroutine():
    pass


@app.task(autoretry_for=[OSError])
async def retried_coroutine():
    pass


@signals.task_received.connect
def announce_task(**_):
    open(os.environ["TEST_LOG"] + ".received", "w").close()


@signals.worker_shutting_down.connect
def announce_shutdown(**_):
    open(os.environ["TEST_LOG"] + ".stopping", "w").close()
    if os.environ.get("TEST_POOL") == "threads":
        time.sleep(0.5)  # the pool keeps running during a slow receiver
