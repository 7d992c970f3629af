"""The Celery application of the conformance suite."""
import json
import os

import qserver.celery  # noqa: F401
from celery import Celery
from celery.exceptions import Reject

import handler

RETRIES = int(os.environ.get("RETRIES", 100))
RETRY_DELAY_MS = int(os.environ.get("RETRY_DELAY", 1000))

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


@app.task(autoretry_for=[RuntimeError], max_retries=RETRIES, default_retry_delay=RETRY_DELAY_MS / 1000)
def persistent(body):
    handler.perform(body.encode())
