"""An application that does not import qserver.

Its result backend refuses writes while the file TEST_LOG.down exists, and reads while TEST_LOG.unreadable does.
"""
import json
import os
import time
from contextlib import suppress
from pathlib import Path

from celery import Celery, Task, signals
from celery.backends.cache import CacheBackend
from celery.exceptions import Ignore


def log(event: str) -> None:
    with open(os.environ["TEST_LOG"], "ab", buffering=0) as file:
        file.write(f"{event}\n".encode())


class Database(CacheBackend):
    """Like Celery's database backends, it raises during an outage."""

    def write(self, event: str) -> None:
        if os.path.exists(os.environ["TEST_LOG"] + ".down"):
            raise ConnectionError("the database is down")
        log(event)

    def time_out(self) -> None:
        raise TimeoutError("its own query is too slow")

    def _store_result(self, task_id: str, result: object, state: str, *args: object, **kwargs: object) -> None:
        self.write(f"{task_id} {state}")

    def _get_task_meta_for(self, task_id: str) -> dict[str, object]:
        if os.path.exists(os.environ["TEST_LOG"] + ".unreadable"):
            Path(os.environ["TEST_LOG"] + ".refused").touch()
            raise ConnectionError("the database is down")
        return super()._get_task_meta_for(task_id)

    def exception_safe_to_retry(self, exc: Exception) -> bool:
        return isinstance(exc, ConnectionError)

    def on_chord_part_return(self, request: object, *args: object, **kwargs: object) -> None:
        self.write("chord updated")


app = Celery("plain", backend="plain:Database+memory://")
app.conf.broker_transport = "qserver.celery:Transport"
app.conf.update(json.loads(os.environ.get("TEST_SETTINGS", "{}")))
tracked = app.task(log, name="tracked", track_started=True)
untracked = app.task(log, name="untracked")
unstored = app.task(log, name="unstored", ignore_result=True)


def write(event: str) -> None:
    app.backend.write(event)


@signals.worker_ready.connect
def announce_start(**_: object) -> None:
    Path(os.environ["TEST_LOG"] + ".ready").touch()


@app.task(name="dependent", ignore_result=True)
def dependent(event: str, discard: bool = False) -> None:
    """Needs the store itself."""
    try:
        write(f"{event} written")
    except ConnectionError:
        if discard:
            raise Ignore
        raise


@app.task(name="early", ignore_result=True, acks_late=False)
def early(event: str) -> None:
    log(f"{event} started")
    write(f"{event} written")


@app.task(name="crashing", ignore_result=True)
def crashing() -> None:
    """Takes the store down."""
    for suffix in ".down", ".unreadable":
        Path(os.environ["TEST_LOG"] + suffix).touch()
    log("crashed")
    write("survived")


@app.task(name="faulty", ignore_result=True)
def faulty() -> None:
    log("faulty runs")
    app.backend.time_out()


class Reporting(Task):
    def on_failure(self, *_: object) -> None:
        write("failure reported")


def declined(task: Task, ending: str) -> None:
    """Fails on a payment API, and needs no store."""
    log(f"{ending} {task.request.retries}")
    try:
        raise ConnectionRefusedError(ending) if ending == "expected" else TimeoutError(ending)
    except TimeoutError as error:
        if ending == "ignored":
            raise Ignore
        raise task.retry(exc=error, countdown=0) if ending == "retried" else error


app.task(declined, name="declined", bind=True, throws=(ConnectionRefusedError,), max_retries=1, ignore_result=True)
app.task(declined, name="declined and stored", bind=True, throws=(ConnectionRefusedError,))


@app.task(name="reported", base=Reporting, ignore_result=True)
def reported() -> None:
    log("reported 0")
    raise KeyError("reported")


@app.task(name="slow", ignore_result=True)
def slow() -> None:
    """Keeps its slot until the file TEST_LOG.gate exists."""
    log("slow runs")
    while not os.path.exists(os.environ["TEST_LOG"] + ".gate"):
        time.sleep(0.02)


@app.task(name="persistent", bind=True, ignore_result=True, autoretry_for=(Exception,), default_retry_delay=0.5)
def persistent(task: Task, event: str) -> None:
    write(f"{event} written after {task.request.retries} retries")


@app.task(name="careless", bind=True, ignore_result=True, max_retries=None)
def careless(task: Task, event: str) -> None:
    """Swallows the exception of its retry, which Celery has sent by then."""
    try:
        write(f"{event} written")
    except ConnectionError:
        with suppress(Exception):
            task.retry(countdown=0.5)


@app.task(name="retried", bind=True)
def retried(task: Task, _event: str) -> None:
    raise task.retry(countdown=0, queue=task.request.delivery_info["routing_key"] + ".retries")
