"""A Celery application."""
import json
import os

import qserver.celery  # noqa: F401
from celery import Celery, signals
from celery.exceptions import Ignore, Reject

import handler

app = Celery("tasks", broker=os.environ["QSERVER_URL"])
app.conf.broker_transport_options = json.loads(os.environ.get("TEST_OPTIONS", "{}"))


@app.task
def perform(body):
    try:
        handler.perform(body.encode())
    except RuntimeError as error:
        if os.environ.get("TEST_RETRY") == "true":
            raise Reject(error, requeue=True)
        raise


@app.task(acks_late=False)
def at_most_once(body):
    handler.perform(body.encode())


@app.task(bind=True, autoretry_for=[RuntimeError], max_retries=2, default_retry_delay=0.01)
def retried(self, body):
    handler.perform(body.encode())
    raise RuntimeError(f"try {self.request.retries + 1}")


@app.task
def ignored():
    raise Ignore


@app.task
async def coroutine():
    pass


@signals.worker_shutting_down.connect
def announce_shutdown(**_):
    open(os.environ["TEST_LOG"] + ".stopping", "w").close()
