"""A Celery application with default settings. TEST_SETTINGS adds some, as JSON."""
import json
import os
import signal
import time
from pathlib import Path

from celery import Celery, signals
from celery.exceptions import Ignore, Reject
from celery.worker.request import Request

if os.environ["TEST_BACKEND"] == "qserver":
    import qserver.celery  # noqa: F401

DIR = Path(os.environ["TEST_DIR"])
app = Celery("shop", broker=os.environ["TEST_URL"], backend=os.environ["TEST_RESULTS"])
app.conf.update(worker_lost_wait=0.1, **json.loads(os.environ.get("TEST_SETTINGS", "{}")))


def log(event):
    with open(os.environ["TEST_LOG"], "ab", buffering=0) as file:
        file.write(f"{event}\n".encode())


def wait_for(gate):
    while not (DIR / gate).exists():
        time.sleep(0.02)


def first_run(name):
    first = not (DIR / name).exists()
    (DIR / name).touch()
    return first


@app.task
def say(event):
    log(event)


@app.task
def add(a, b):
    log(f"add {a} {b}")
    return a + b


@app.task
def total(numbers):
    log(f"total {numbers}")
    return sum(numbers)


@app.task(throws=(KeyError,))
def raises(name):
    log(f"raises {name}")
    raise {"unexpected": ValueError, "expected": KeyError, "ignore": Ignore, "memory": MemoryError}[name]


@app.task
def errback(request, error, traceback):
    log(f"errback {type(error).__name__}")


@app.task(bind=True)
def retries(self):
    log(f"retries {self.request.retries}")
    if not self.request.retries:
        raise self.retry(exc=OSError("busy"), countdown=0)


@app.task(bind=True, autoretry_for=[OSError], retry_kwargs={"max_retries": 2, "countdown": 0})
def autoretries(self):
    log(f"autoretries {self.request.retries}")
    raise OSError("busy")


@app.task(bind=True)
def retries_with_priority(self):
    log(f"try {self.request.retries} has priority {self.request.delivery_info['priority']}")
    if not self.request.retries:
        raise self.retry(countdown=0.1)


@app.task(bind=True)
def replaced(self):
    raise self.replace(add.s(20, 20))


@app.task(acks_late=True, bind=True)
def rejects(self, requeue):
    log(f"rejects requeue={requeue} redelivered={bool(self.request.delivery_info['redelivered'])}")
    if first_run(f"rejects {requeue}"):
        raise Reject("not now", requeue=requeue)


@app.task
def due(name, at):
    log(f"{name} {'on time' if time.time() >= at else 'early'}")


@app.task(rate_limit="1/h")
def limited():
    log("limited")


@app.task
def hangs():
    time.sleep(3600)


class AnnouncedRequest(Request):
    """A cold shutdown stops only the tasks whose start the main process has seen."""

    def on_accepted(self, *args, **kwargs):
        super().on_accepted(*args, **kwargs)
        (DIR / "accepted").touch()


@app.task(Request=AnnouncedRequest)
def gated():
    wait_for("accepted")
    log("gated starts")
    wait_for("gate")
    log("gated ends")


def kill_child(name, always=False):
    log(name)
    if first_run(name) or always:
        os.kill(os.getpid(), signal.SIGKILL)


killed = app.task(kill_child, name="shop.killed")
killed_and_rejected = app.task(kill_child, name="shop.killed_and_rejected", acks_late=True, reject_on_worker_lost=True)
killed_and_failed = app.task(kill_child, name="shop.killed_and_failed", acks_late=True, reject_on_worker_lost=False)
killed_after_ack = app.task(kill_child, name="shop.killed_after_ack", acks_late=False)


def in_pairs(task, app, consumer):
    """A Strategy that calls the pool itself, as celery-batches does."""
    waiting = []

    def handle(message, body, ack, reject, callbacks, **_):
        waiting.append((message.payload[0][0], ack))
        if len(waiting) == 2:
            names, acks = zip(*waiting)
            waiting.clear()
            consumer.pool.apply_async(log, (f"pair {' '.join(names)}",), callback=lambda _: [ack(task, ()) for ack in acks])

    return handle


@app.task(Strategy="shop:in_pairs")
def paired(name):
    raise NotImplementedError


def log_signal(name):
    def receive(sender, **_):
        if sender.name != say.name:
            log(f"{name} {sender.name}")

    getattr(signals, name).connect(receive, weak=False)


for name in "task_success", "task_retry", "task_failure", "task_revoked":
    log_signal(name)
signals.worker_shutting_down.connect(lambda **_: (DIR / "stopping").touch(), weak=False)
signals.task_received.connect(lambda request, **_: (DIR / f"received {request.id}").touch(), weak=False)
